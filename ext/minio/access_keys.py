"""Handles `mc admin accesskey` and `mc admin user svcacct`.

A service account is any access key of a user, except the one with the user's name. The root has only one key pair here,
so its service accounts belong to a user that is named after the root access key, and has the policy ROOT_USER_POLICY.
"""

import json
from datetime import datetime
from typing import Any, Literal

from cluster.admin.api import iam
from cluster.admin.api.base import AdminError
from cluster.base.ids import LDAP_USER
from ext.minio.calls import (
    MinioBody,
    MinioCall,
    MinioError,
    MinioOperation,
    minio_expiry_ms,
    minio_time,
)
from ext.minio.conditions import with_minio_operators
from ext.minio.names import MinioUserNames, user_name_for
from ext.minio.policies import accept_policy
from ext.minio.translation import inherits_policy
from ext.minio.users import NO_SUCH_USER, ensure_exists, is_main_key, minio_user_names

ROOT_USER_POLICY = "consoleAdmin"


class _NewKey(MinioBody, frozen=True):
    target_user: str = ""
    access_key: str = ""
    secret_key: str = ""
    policy: dict[str, Any] | None = None
    expiration: datetime | None = None
    status: Literal["", "on", "enabled"] = ""


class _KeyChange(MinioBody, frozen=True):
    new_secret_key: str = ""
    new_status: Literal["", "on", "off", "enabled", "disabled"] = ""
    new_policy: dict[str, Any] | None = None
    new_expiration: datetime | None = None


async def _add_key(call: MinioCall) -> object:
    new = call.decode(_NewKey)
    user = _user_or_caller(call, new.target_user)
    expires_ms = minio_expiry_ms(new.expiration)
    request = iam.CreateAccessKey(
        user, new.access_key, new.secret_key, expires_ms, _limit(new.policy, user)
    )
    if new.access_key and user_name_for(new.access_key) == user:
        raise AdminError(400, "a service account cannot have the name of its user")
    if user == _user_or_caller(call) and not call.caller.identity.user:
        await ensure_exists(call, iam.AddUser(user, (ROOT_USER_POLICY,)))
    try:
        pair = await call.run(request, if_missing=NO_SUCH_USER)
    except AdminError as error:
        if error.status == 409:
            raise MinioError(
                400,
                "XMinioIAMServiceAccountNotAllowed",
                f"{error}: the access key is already taken",
            ) from error
        raise
    credentials = {
        "accessKey": pair.access_key,
        "secretKey": pair.secret_key,
        "expiration": minio_time(expires_ms),
    }
    return {"credentials": credentials}


async def _change_key(call: MinioCall) -> None:
    key = await _find_key(call)
    change = call.decode(_KeyChange)
    name = key.access_key
    expires_ms = key.expires_ms
    policy = key.policy or ""
    if change.new_expiration is not None:
        expires_ms = minio_expiry_ms(change.new_expiration)
    if change.new_policy is not None:
        policy = _limit(change.new_policy, key.user)
    if (expires_ms, policy) != (key.expires_ms, key.policy or ""):
        await call.run(iam.LimitAccessKey(name, expires_ms, policy))
    if change.new_secret_key:
        await call.run(iam.RotateAccessKey(name, change.new_secret_key))
    if change.new_status:
        enables = change.new_status in {"on", "enabled"}
        await call.run(iam.EnableAccessKey(name) if enables else iam.DisableAccessKey(name))


async def _remove_key(call: MinioCall) -> None:
    key = await _find_key(call)
    await call.run(iam.RemoveAccessKey(key.access_key))


async def _get_key(call: MinioCall) -> object:
    key = await _find_key(call)
    policy = json.dumps(with_minio_operators(key.policy)) if key.policy else ""
    about = {"policy": policy, "userType": "Service Account", "userProvider": "builtin"}
    described = _describe_key(key, await minio_user_names(call))
    described.update(about)
    if not key.expires_ms:  # unlike in a listing, mc would take 1970 for a real time
        described["expiration"] = None
    return described


async def _list_keys(call: MinioCall) -> object:
    user = _user_or_caller(call, call.parameter("user") if call.parameters("user") else "")
    names = await minio_user_names(call)
    return {
        "accounts": [
            _describe_key(key, names) for key in await _service_accounts(call) if key.user == user
        ]
    }


async def _list_keys_of_users(call: MinioCall) -> object:
    """Lists the service accounts by user. Temporary credentials are not stored, so none is listed."""
    users = [user.user for user in await call.run(iam.ListUsers())]
    if call.parameters("all") != ["true"]:
        named = [_user_or_caller(call, user_name) for user_name in call.parameters("users") or [""]]
        users = [user for user in users if user in named]
    names = await minio_user_names(call)
    keys_by_user: dict[str, list[object]] = {user: [] for user in users}
    shows_keys = call.parameters("listType") not in (["users-only"], ["sts-only"])
    for key in await _service_accounts(call):
        if shows_keys and key.user in keys_by_user:
            keys_by_user[key.user].append(_describe_key(key, names))
    return {
        names[user]: {"serviceAccounts": keys, "stsKeys": None}
        for user, keys in keys_by_user.items()
    }


async def _service_accounts(call: MinioCall) -> list[iam.AccessKeyInfo]:
    return [key for key in await call.run(iam.ListAccessKeys()) if not is_main_key(key)]


async def _find_key(call: MinioCall) -> iam.AccessKeyInfo:
    name = call.parameter("accessKey")
    for key in await call.run(iam.ListAccessKeys(name)):
        if not is_main_key(key):
            return key
    raise MinioError(404, "XMinioInvalidIAMCredentials", f"there is no service account {name}")


def _user_or_caller(call: MinioCall, named: str = "") -> str:
    """Returns our name for a user of MinIO, by default for the caller. It is empty for a session of the root."""
    caller = call.caller.admin
    name = named or caller.user
    if not name and caller.kind == "key":
        name = caller.access_key
    return user_name_for(name) if name else ""


def _limit(policy: dict[str, Any] | None, user: str) -> str:
    if inherits_policy(policy):
        return ""
    return accept_policy(policy, for_ldap=user.startswith(LDAP_USER))


def _describe_key(key: iam.AccessKeyInfo, names: MinioUserNames) -> dict[str, object]:
    return {
        "accessKey": key.access_key,
        "parentUser": names[key.user],
        "accountStatus": "off" if key.disabled else "on",
        "impliedPolicy": key.policy is None,
        "expiration": minio_time(key.expires_ms),
    }


MINIO_KEY_OPERATIONS = (
    MinioOperation(
        "PUT add-service-account", _add_key, iam.CreateAccessKey, decrypts=True, encrypts=True
    ),
    MinioOperation(
        "POST update-service-account", _change_key, iam.ListAccessKeys, decrypts=True, status=204
    ),
    MinioOperation("DELETE delete-service-account", _remove_key, iam.RemoveAccessKey, status=204),
    MinioOperation("GET info-service-account", _get_key, iam.ListAccessKeys, encrypts=True),
    MinioOperation("GET info-access-key", _get_key, iam.ListAccessKeys, encrypts=True),
    MinioOperation("GET list-service-accounts", _list_keys, iam.ListAccessKeys, encrypts=True),
    MinioOperation(
        "GET list-access-keys-bulk", _list_keys_of_users, iam.ListAccessKeys, encrypts=True
    ),
)
