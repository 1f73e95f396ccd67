"""Handles `mc admin accesskey` and `mc admin user svcacct`.

A service account is any access key of a user, except the one with the user's name. The root has only one key pair here,
so its service accounts belong to a user that is named after the root access key, and has the policy ROOT_USER_POLICY.
"""

import json
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any, Literal

from cluster.admin.api import iam
from cluster.admin.api.base import AdminError
from cluster.base.ids import LDAP_USER
from ext.minio.calls import (
    MinioCall,
    MinioError,
    MinioOperation,
    Missing,
    minio_time,
)
from ext.minio.key_labels import labels_of, read_user_tags, update_labels
from ext.minio.names import MinioUserNames, user_name_for
from ext.minio.policies import accept_policy, show_policy
from ext.minio.translation import inherits_policy
from ext.minio.users import NO_SUCH_USER, ensure_exists, is_main_key, minio_user_names
from ext.minio.values import ROOT_USER_POLICY, MinioBody, minio_expiry_ms

_NOT_FOUND = Missing("XMinioInvalidIAMCredentials", "The specified service account is not found")
_NO_SUCH_KEY = Missing(
    _NOT_FOUND.code, f"{_NOT_FOUND.message} (Specified service account does not exist)"
)


class _NewKey(MinioBody, frozen=True):
    target_user: str = ""
    access_key: str = ""
    secret_key: str = ""
    policy: dict[str, Any] | None = None
    expiration: datetime | None = None
    status: Literal["", "on", "enabled"] = ""
    name: str = ""
    description: str = ""


class _KeyChange(MinioBody, frozen=True):
    new_secret_key: str = ""
    new_status: Literal["", "on", "off", "enabled", "disabled"] = ""
    new_policy: dict[str, Any] | None = None
    new_expiration: datetime | None = None
    new_name: str = ""
    new_description: str = ""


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
    no_user = Missing(NO_SUCH_USER.code, f"Specified target user {new.target_user} does not exist")
    try:
        pair = await call.run(request, if_missing=no_user)
    except AdminError as error:
        if error.status == 409:
            raise MinioError(
                400,
                "XMinioIAMServiceAccountNotAllowed",
                "Specified service account action is not allowed: the service account access key already taken",
            ) from error
        raise
    if new.name or new.description:
        with suppress(AdminError):  # the response has the only copy of the secret
            await update_labels(
                call, user, pair.access_key, name=new.name, description=new.description
            )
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
    if change.new_name or change.new_description:
        await update_labels(
            call, key.user, name, name=change.new_name, description=change.new_description
        )


async def _remove_key(call: MinioCall) -> None:
    key = await _find_key(call, if_missing=_NOT_FOUND)
    await call.run(iam.RemoveAccessKey(key.access_key), if_missing=_NOT_FOUND)
    with suppress(AdminError):  # otherwise the next change of a label removes those of this key
        await update_labels(call, key.user)


async def _get_key(call: MinioCall) -> object:
    key = await _find_key(call)
    policy = ""
    if key.policy:
        policy = json.dumps(show_policy(key.policy, for_ldap=key.user.startswith(LDAP_USER)))
    about = {"policy": policy, "userType": "Service Account", "userProvider": "builtin"}
    described = _describe_key(
        key, await minio_user_names(call), await read_user_tags(call, key.user)
    )
    described.update(about)
    if not key.expires_ms:  # unlike in a listing, mc would take 1970 for a real time
        described["expiration"] = None
    return described


async def _list_keys(call: MinioCall) -> object:
    user = _user_or_caller(call, call.parameter("user") if call.parameters("user") else "")
    names = await minio_user_names(call)
    tags = await read_user_tags(call, user)
    return {
        "accounts": [
            _describe_key(key, names, tags)
            for key in await _service_accounts(call)
            if key.user == user
        ]
    }


async def _list_keys_of_users(call: MinioCall) -> object:
    """Lists the service accounts by user. Temporary credentials are not stored, so none is listed."""
    users = [user.user for user in await call.run(iam.ListUsers())]
    if call.parameters("all") != ["true"]:
        named = [_user_or_caller(call, user_name) for user_name in call.parameters("users") or [""]]
        users = [user for user in users if user in named]
    names = await minio_user_names(call)
    tags = await read_user_tags(call)
    keys_by_user: dict[str, list[object]] = {user: [] for user in users}
    shows_keys = call.parameters("listType") not in (["users-only"], ["sts-only"])
    for key in await _service_accounts(call):
        if shows_keys and key.user in keys_by_user:
            keys_by_user[key.user].append(_describe_key(key, names, tags))
    return {
        names[user]: {"serviceAccounts": keys, "stsKeys": None}
        for user, keys in keys_by_user.items()
    }


async def _service_accounts(call: MinioCall) -> list[iam.AccessKeyInfo]:
    return [key for key in await call.run(iam.ListAccessKeys()) if not is_main_key(key)]


async def _find_key(call: MinioCall, *, if_missing: Missing = _NO_SUCH_KEY) -> iam.AccessKeyInfo:
    name = call.parameter("accessKey")
    for key in await call.run(iam.ListAccessKeys(name)):
        if not is_main_key(key):
            return key
    raise if_missing.error()


def _user_or_caller(call: MinioCall, named: str = "") -> str:
    """Returns our name for a user of MinIO, by default for the caller. It is empty for a session of the root."""
    caller = call.caller.admin
    name = named or caller.user
    if not name and caller.kind == "key":
        name = caller.access_key
    return user_name_for(name) if name else ""


def _limit(policy: dict[str, Any] | None, user: str) -> str:
    if policy is None or inherits_policy(policy):
        return ""
    return accept_policy(policy, for_ldap=user.startswith(LDAP_USER))


def _describe_key(
    key: iam.AccessKeyInfo, names: MinioUserNames, tags: Mapping[str, str]
) -> dict[str, object]:
    return {
        "accessKey": key.access_key,
        "parentUser": names[key.user],
        "accountStatus": "off" if key.disabled else "on",
        "impliedPolicy": key.policy is None,
        "expiration": minio_time(key.expires_ms),
        **labels_of(key, tags),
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
