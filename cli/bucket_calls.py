"""Answers the admin calls about buckets, accounts, and quotas."""

from collections.abc import Mapping
from typing import Any

from cli.access_calls import AdminCall, Arguments, given
from cluster.base.errors import ConfigError, NotFoundError
from cluster.base.ids import DEFAULT_ACCOUNT
from cluster.node.running import Node
from cluster.objects.model import Quota
from cluster.objects.quotas.usage import Usage


def _quota(arguments: Arguments) -> Quota:
    """Parses a quota; 0 is no limit. Raises ConfigError."""
    numbers = [arguments.get(name) or "0" for name in ("bytes", "objects")]
    if not all(number.isascii() and number.isdecimal() and len(number) < 19 for number in numbers):
        raise ConfigError("a quota has a number of bytes, and of objects")
    return Quota(*map(int, numbers))


def _row(quota: Quota | None, usage: Usage | None) -> dict[str, int | None]:
    """Makes the columns for a quota and its usage. None stands for no limit, and for a usage that is not counted."""
    return {
        "bytes": None if usage is None else max(usage.bytes, 0),
        "objects": None if usage is None else max(usage.objects, 0),
        "quota_bytes": (quota and quota.bytes) or None,
        "quota_objects": (quota and quota.objects) or None,
    }


async def _buckets(node: Node, _: Arguments) -> Any:
    buckets = await node.store.list_buckets()
    owners = {bucket.owner for bucket in buckets if bucket.quota is not None}
    ledgers = {owner: await node.store.context.quotas.read(owner) for owner in owners}
    rows = []
    for bucket in buckets:
        entry = (
            None if bucket.quota is None else ledgers[bucket.owner].buckets.get(bucket.bucket_id)
        )
        usage = entry.usage if entry is not None and entry.is_complete else None
        rows.append({
            "bucket": bucket.name, "account": bucket.owner, "created_by": bucket.creator or None,
            "created_ms": bucket.created_ms,
            **_row(bucket.quota, usage),
        })  # fmt: skip
    return rows


async def _set_bucket_quota(node: Node, arguments: Arguments) -> Any:
    name, quota = given(arguments, "bucket"), _quota(arguments)
    await node.store.set_quota(name, quota)


async def _accounts(node: Node, _: Arguments) -> Any:
    users, buckets = await node.directory.users(), await node.store.list_buckets()
    created = [(one.name, one.created_ms) for one in await node.directory.accounts()]
    rows = []
    for name, created_ms in [(DEFAULT_ACCOUNT, None), *created]:
        ledger = await node.store.context.quotas.read(name)
        is_counted = bool(ledger.quota) and ledger.is_complete()
        rows.append({
            "account": name, "created_ms": created_ms,
            "users": sum(user.account == name for user in users),
            "buckets": sum(bucket.owner == name for bucket in buckets),
            **_row(ledger.quota, ledger.total() if is_counted else None),
        })  # fmt: skip
    return rows


async def _create_account(node: Node, arguments: Arguments) -> Any:
    await node.directory.create_account(given(arguments, "account"))


async def _remove_account(node: Node, arguments: Arguments) -> Any:
    name = given(arguments, "account")
    bucket = next((one for one in await node.store.list_buckets() if one.owner == name), None)
    if bucket is not None and name != DEFAULT_ACCOUNT:
        raise ConfigError(f"account {name} has the bucket {bucket.name}: delete its buckets first")
    await node.directory.remove_account(name)


async def _set_account_quota(node: Node, arguments: Arguments) -> Any:
    name, quota = given(arguments, "account"), _quota(arguments)
    if not await node.directory.has_account(name):
        raise NotFoundError("account", name)
    await node.store.set_account_quota(name, quota)


async def _users(node: Node, _: Arguments) -> Any:
    users = await node.directory.users()
    ledgers = {
        name: await node.store.context.quotas.read(name) for name in {u.account for u in users}
    }
    rows = []
    for user in users:
        ledger = ledgers[user.account]
        quota = ledger.users.get(user.name)
        is_counted = quota is not None and ledger.is_complete(user.name)
        rows.append({
            "user": user.name, "account": user.account, "disabled": user.disabled,
            "policies": list(user.policies), "created_ms": user.created_ms,
            **_row(quota, ledger.total_of(user.name) if is_counted else None),
        })  # fmt: skip
    return rows


async def _set_user_quota(node: Node, arguments: Arguments) -> Any:
    name, quota = given(arguments, "user"), _quota(arguments)
    account = next((u.account for u in await node.directory.users() if u.name == name), None)
    if account is None:
        raise NotFoundError("user", name)
    await node.store.set_user_quota(account, name, quota)


async def _remove_user(node: Node, arguments: Arguments) -> Any:
    await _set_user_quota(node, {"user": given(arguments, "user")})  # a name used again has none
    await node.directory.remove_user(arguments["user"])


BUCKET_CALLS: Mapping[tuple[str, bytes], AdminCall] = {
    ("GET", b"/buckets"): _buckets,
    ("POST", b"/bucket/quota"): _set_bucket_quota,
    ("GET", b"/accounts"): _accounts,
    ("POST", b"/account/create"): _create_account,
    ("POST", b"/account/remove"): _remove_account,
    ("POST", b"/account/quota"): _set_account_quota,
    ("GET", b"/users"): _users,
    ("POST", b"/user/quota"): _set_user_quota,
    ("POST", b"/user/remove"): _remove_user,
}
