"""IAM's actions on the access keys and the passwords of users."""

from functools import partial

from cluster.access.records import AccessKey, User
from cluster.admin.api import iam
from ext.iam.calls import IamAction, IamCall, no_such_entity
from ext.iam.parameters import PAGING
from s3.protocol.xml import element, nested, timestamp
from s3.query_protocol import QueryError


async def keys_of_user(call: IamCall, user: User) -> list[AccessKey]:
    """Returns the access keys of a user."""
    return [key for key in await call.directory.access_keys.list() if key.user_id == user.user_id]


async def _find_key(call: IamCall, user: User, key_id: str) -> AccessKey:
    key = await call.directory.access_keys.find(key_id)
    if key is None or key.user_id != user.user_id:
        raise no_such_entity(f"access key of user {user.name}: {key_id:.128}")
    return key


def _key_fields(key: AccessKey) -> str:
    return (
        element("UserName", key.user)
        + element("AccessKeyId", key.key_id)
        + element("Status", "Inactive" if key.disabled else "Active")
        + element("CreateDate", timestamp(key.created_ms))
    )


async def _create_key(call: IamCall) -> str:
    user = await call.find_user_or_caller()
    pair = await call.run(iam.CreateAccessKey(user.name))
    # The key is not read back, because a failure would lose its secret.
    key = AccessKey(
        pair.access_key,
        b"",
        user.name,
        user.user_id,
        False,
        call.directory.editor.runtime.wall_ms(),
    )
    return nested("AccessKey", _key_fields(key) + element("SecretAccessKey", pair.secret_key))


async def _list_keys(call: IamCall) -> str:
    keys = await keys_of_user(call, await call.find_user_or_caller())
    return call.page("AccessKeyMetadata", {key.key_id: _key_fields(key) for key in keys})


async def _update_key(call: IamCall) -> None:
    is_active = call.given.choice("Status", "Active", "Inactive") == "Active"
    key = await _find_key(call, await call.find_user_or_caller(), call.given.text("AccessKeyId"))
    if is_active:
        await call.run(iam.EnableAccessKey(key.key_id))
    else:
        await call.run(iam.DisableAccessKey(key.key_id))


async def _delete_key(call: IamCall) -> None:
    key = await _find_key(call, await call.find_user_or_caller(), call.given.text("AccessKeyId"))
    await call.run(iam.RemoveAccessKey(key.key_id))


async def _with_password(call: IamCall) -> User:
    user = await call.find_user_or_caller()
    if not user.password:
        raise no_such_entity(f"login profile: user {user.name} has no password")
    return user


def _profile(user: User) -> str:
    fields = element("UserName", user.name) + element("CreateDate", timestamp(user.created_ms))
    return nested("LoginProfile", fields + element("PasswordResetRequired", value=False))


async def _set_password(call: IamCall, user: User) -> None:
    if call.given.flag("PasswordResetRequired"):
        raise QueryError("InvalidInput", "storectl cannot make a user change its password")
    await call.run(iam.SetPassword(user.name, call.given.text("Password")))


async def _create_profile(call: IamCall) -> str:
    user = await call.find_user_or_caller()
    if user.password:
        raise QueryError("EntityAlreadyExists", f"user {user.name} has a password", 409)
    await _set_password(call, user)
    return _profile(user)


async def _get_profile(call: IamCall) -> str:
    return _profile(await _with_password(call))


async def _update_profile(call: IamCall) -> None:
    await _set_password(call, await _with_password(call))


async def _delete_profile(call: IamCall) -> None:
    await call.run(iam.SetPassword((await _with_password(call)).name, None))


async def _list_none(list_name: str, call: IamCall) -> str:
    await call.find_user_or_caller()
    return call.page(list_name, {})


_OF_PROFILE = "UserName Password PasswordResetRequired"
# No user has these credentials, but Terraform asks for them before it deletes one.
_ABSENT = {
    "ListMFADevices": "MFADevices",
    "ListSSHPublicKeys": "SSHPublicKeys",
    "ListServiceSpecificCredentials": "ServiceSpecificCredentials",
    "ListSigningCertificates": "Certificates",
}


async def _list_virtual_devices(call: IamCall) -> str:
    return call.page("VirtualMFADevices", {})


IAM_CREDENTIAL_ACTIONS = {
    "CreateAccessKey": IamAction(_create_key, (iam.CreateAccessKey,), "UserName"),
    "ListAccessKeys": IamAction(_list_keys, (iam.ListAccessKeys,), f"UserName {PAGING}"),
    "UpdateAccessKey": IamAction(
        _update_key, (iam.DisableAccessKey, iam.EnableAccessKey), "UserName AccessKeyId Status"
    ),
    "DeleteAccessKey": IamAction(_delete_key, (iam.RemoveAccessKey,), "UserName AccessKeyId"),
    "CreateLoginProfile": IamAction(_create_profile, (iam.SetPassword,), _OF_PROFILE),
    "GetLoginProfile": IamAction(_get_profile, (iam.ListUsers,), "UserName"),
    "UpdateLoginProfile": IamAction(_update_profile, (iam.SetPassword,), _OF_PROFILE),
    "DeleteLoginProfile": IamAction(_delete_profile, (iam.SetPassword,), "UserName"),
    **{
        action: IamAction(partial(_list_none, name), (iam.ListUsers,), f"UserName {PAGING}")
        for action, name in _ABSENT.items()
    },
    "ListVirtualMFADevices": IamAction(
        _list_virtual_devices, (iam.ListUsers,), f"AssignmentStatus {PAGING}"
    ),
}
