"""Handles `mc admin user` and `mc admin group`. A user of MinIO is a user with an access key of that name."""

import json
from contextlib import suppress
from typing import Literal

from cluster.access.records import check_given_key
from cluster.admin.api import groups, iam, inline_policies
from cluster.admin.api.base import AdminError, Name
from ext.minio.calls import MinioCall, MinioError, MinioOperation, Missing
from ext.minio.names import MinioUserNames, user_name_for
from ext.minio.translation import DENY_EVERYTHING
from ext.minio.values import MinioBody

NO_SUCH_USER = Missing(
    "XMinioAdminNoSuchUser", "The specified user does not exist. (Specified user does not exist)"
)
NO_SUCH_GROUP = Missing(
    "XMinioAdminNoSuchGroup", "The specified group does not exist. (Specified group does not exist)"
)
_LOCK = "minio-disabled"  # the inline policy of a group that `mc` has disabled


class _NewUser(MinioBody, frozen=True):
    secret_key: str
    status: Literal["enabled", "disabled"] = "enabled"
    policy: Literal[""] = ""


class _MemberChange(MinioBody, frozen=True):
    group: Name
    members: list[Name] | None = None
    is_remove: bool = False
    group_status: Literal["", "enabled", "disabled"] | None = None


async def minio_user_names(call: MinioCall) -> MinioUserNames:
    """Returns the names to show. A caller who may not list access keys sees our own. Raises AdminError."""
    if call.caller.refusal_of(iam.ListAccessKeys):
        return MinioUserNames(())
    keys = await call.run(iam.ListAccessKeys())
    return MinioUserNames((key.user, key.access_key) for key in keys if is_main_key(key))


def is_main_key(key: iam.AccessKeyInfo) -> bool:
    """Returns whether an access key is what MinIO calls a user, and not a service account."""
    return user_name_for(key.access_key) == key.user


async def find_user(call: MinioCall, name: str) -> iam.UserInfo:
    """Returns the user who has this name in MinIO. Raises AdminError."""
    if users := await call.run(iam.ListUsers(user_name_for(name))):
        return users[0]
    raise NO_SUCH_USER.error()


async def find_group(call: MinioCall, name: str) -> groups.GroupInfo:
    """Returns a group. Raises AdminError."""
    for group in await call.run(groups.ListGroups()):
        if group.group == name:
            return group
    raise NO_SUCH_GROUP.error()


async def ensure_exists(call: MinioCall, request: iam.AddUser | groups.AddGroup) -> bool:
    """Creates a user or a group unless it exists, and returns whether it is new. Raises AdminError."""
    try:
        await call.run(request)
    except AdminError as error:
        if error.status != 409:
            raise
        return False
    return True


async def _list_key_ids(call: MinioCall, user: str) -> list[str]:
    return [key.access_key for key in await call.run(iam.ListAccessKeys()) if key.user == user]


async def _add_user(call: MinioCall) -> None:
    """Creates a user, or sets its secret and its status. An unchanged secret keeps its sessions."""
    key_id = call.parameter("accessKey")
    new = call.decode(_NewUser)
    check_given_key(key_id, new.secret_key)
    name = user_name_for(key_id)
    existing = await call.run(iam.ListAccessKeys(key_id))
    if existing and existing[0].user != name:
        raise AdminError(400, f"the access key {key_id} belongs to user {existing[0].user}")
    is_new = await ensure_exists(call, iam.AddUser(name))
    if not (existing or is_new):
        # A user with only other keys was not made by `mc admin user add`. It may hold those of a former root.
        owned = await _list_key_ids(call, name)
        if owned and key_id not in owned:
            raise AdminError(
                400, f"user {name} exists with other access keys: use `storectl key create`"
            )
    if new.status == "disabled":
        await call.run(iam.DisableUser(name))
    if not existing:
        try:
            await call.run(iam.CreateAccessKey(name, key_id, new.secret_key))
        except AdminError:
            # Another job may be adding the same user. Otherwise a refusal leaves no user without a key.
            if not await _list_key_ids(call, name):
                with suppress(AdminError):
                    if is_new:
                        await call.run(iam.RemoveUser(name))
                raise
            if not await call.run(iam.CompareSecret("key", key_id, new.secret_key)):
                raise
    elif not await call.run(iam.CompareSecret("key", key_id, new.secret_key)):
        await call.run(iam.RotateAccessKey(key_id, new.secret_key))
    if new.status == "enabled" and not is_new:
        await call.run(iam.EnableUser(name))


async def _remove_user(call: MinioCall) -> None:
    await call.run(
        iam.RemoveUser(user_name_for(call.parameter("accessKey"))), if_missing=NO_SUCH_USER
    )


async def _switch_user(call: MinioCall) -> None:
    kind = iam.EnableUser if _enables(call) else iam.DisableUser
    await call.run(kind(user_name_for(call.parameter("accessKey"))), if_missing=NO_SUCH_USER)


async def _list_users(call: MinioCall) -> object:
    names = await minio_user_names(call)
    return {names[user.user]: _describe_user(user) for user in await call.run(iam.ListUsers())}


async def _get_user(call: MinioCall) -> object:
    return _describe_user(await find_user(call, call.parameter("accessKey")))


def _describe_user(user: iam.UserInfo) -> object:
    return {
        "status": "disabled" if user.disabled else "enabled",
        "policyName": ",".join(user.policies),
        "memberOf": user.groups,
    }


async def _change_members(call: MinioCall) -> None:
    """Adds members to a group, which it creates, or removes members. Removing no members removes the group."""
    change = call.decode(_MemberChange)
    name = change.group
    members = set(map(user_name_for, change.members or ()))
    for member in change.members or ():
        await find_user(call, member)
    if not change.is_remove:
        await ensure_exists(call, groups.AddGroup(name))
        if change.group_status == "disabled":
            await _lock_out(call, name)
        for member in sorted(members):
            await call.run(groups.AddGroupMember(name, member))
        return
    group = await find_group(call, name)
    for member in sorted(members.intersection(group.members)):
        await call.run(groups.RemoveGroupMember(name, member))
    if not members:
        if group.members:
            raise MinioError(
                400,
                "XMinioAdminGroupNotEmpty",
                "The specified group is not empty - cannot remove it. Remove its members first.",
            )
        await call.run(groups.RemoveGroup(name))


async def _switch_group(call: MinioCall) -> None:
    name = call.parameter("group")
    if not _enables(call):
        await _lock_out(call, name)
        return
    await call.run(groups.EnableGroup(name), if_missing=NO_SUCH_GROUP)
    if _LOCK in (await find_group(call, name)).inline_policies:
        await call.run(inline_policies.RemoveInlinePolicy("group", name, _LOCK))


async def _lock_out(call: MinioCall, group: str) -> None:
    """MinIO refuses all requests of the members of a disabled group, while DisableGroup leaves them other policies."""
    request = inline_policies.SetInlinePolicy("group", group, _LOCK, json.dumps(DENY_EVERYTHING))
    await call.run(request, if_missing=NO_SUCH_GROUP)


async def _list_groups(call: MinioCall) -> object:
    return [group.group for group in await call.run(groups.ListGroups())]


async def _get_group(call: MinioCall) -> object:
    group = await find_group(call, call.parameter("group"))
    names = await minio_user_names(call)
    return {
        "name": group.group,
        "status": "disabled" if group.disabled or _LOCK in group.inline_policies else "enabled",
        "members": [names[member] for member in group.members],
        "policy": ",".join(group.policies),
    }


def _enables(call: MinioCall) -> bool:
    status = call.parameter("status")
    if status not in {"enabled", "disabled"}:
        raise AdminError(400, "the status must be enabled or disabled")
    return status == "enabled"


MINIO_USER_OPERATIONS = (
    MinioOperation("PUT add-user", _add_user, iam.AddUser, decrypts=True),
    MinioOperation("DELETE remove-user", _remove_user, iam.RemoveUser),
    MinioOperation("PUT set-user-status", _switch_user, iam.DisableUser),
    MinioOperation("GET list-users", _list_users, iam.ListUsers, encrypts=True),
    MinioOperation("GET user-info", _get_user, iam.ListUsers),
    MinioOperation("PUT update-group-members", _change_members, iam.ListUsers),
    MinioOperation("PUT set-group-status", _switch_group, groups.DisableGroup),
    MinioOperation("GET groups", _list_groups, groups.ListGroups),
    MinioOperation("GET group", _get_group, groups.ListGroups),
)
