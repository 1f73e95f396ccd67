"""Handles the operations on buckets, accounts and quotas."""

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence

from cluster.admin.api import buckets as api
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError, NotFoundError, QuorumError
from cluster.base.ids import DEFAULT_ACCOUNT
from cluster.objects.model import BucketSummary, Quota
from cluster.objects.quotas.usage import NO_USAGE, Usage, stored_usage
from cluster.objects.sharing.spaces import read_savings, set_dedup


def quota_fields(quota: Quota | None, usage: Usage | None) -> dict[str, int | None]:
    """Returns the fields of a QuotaUsage. `usage` is None if it is unknown."""
    return {
        "bytes": None if usage is None else usage.bytes,
        "objects": None if usage is None else usage.objects,
        "quota_bytes": quota.bytes if quota and quota.bytes else None,
        "quota_objects": quota.objects if quota and quota.objects else None,
    }


async def add_up_usage(
    context: AdminContext,
    buckets: Sequence[BucketSummary],
    group_of: Callable[[BucketSummary], str],
) -> Callable[[str], Usage | None]:
    """Adds up the usage of buckets by the name that `group_of` gives each, such as that of its account.

    Returns a function from such a name to its total. That function returns None if a partition had no read quorum.
    """
    try:
        usages = await context.node.store.usage(buckets)
    except QuorumError:
        return lambda _: None
    totals = defaultdict[str, Usage](lambda: NO_USAGE)
    for bucket, counts in zip(buckets, usages, strict=True):
        totals[group_of(bucket)] += stored_usage(counts)
    return totals.__getitem__


async def _find_buckets(context: AdminContext, name: str) -> Sequence[BucketSummary]:
    """Returns the named bucket, or all buckets for an empty name. Raises NotFoundError."""
    store = context.node.store
    return [await store.get_bucket(name)] if name else await store.list_buckets()


async def _list_buckets(context: AdminContext, request: api.ListAllBuckets) -> list[api.BucketInfo]:
    buckets = await _find_buckets(context, request.bucket)
    usage_of = await add_up_usage(context, buckets, lambda bucket: bucket.name)
    return [
        api.BucketInfo(
            bucket=bucket.name,
            account=bucket.owner,
            created_by=bucket.creator or None,
            created_ms=bucket.created_ms,
            dedup=bucket.deduplicates,
            **quota_fields(bucket.quota, usage_of(bucket.name)),
        )
        for bucket in buckets
    ]


async def _list_usage(context: AdminContext, request: api.ListBucketUsage) -> list[api.BucketUsage]:
    store = context.node.store
    buckets = await _find_buckets(context, request.bucket)
    savings = await read_savings(store.context, buckets)
    return [
        api.BucketUsage(
            bucket=bucket.name,
            account=bucket.owner,
            objects=counts.objects,
            versions=counts.versions,
            delete_markers=counts.delete_markers,
            uploads=counts.uploads,
            bytes=counts.bytes,
            tiered_bytes=counts.tiered_bytes,
            kept_bytes=counts.kept_bytes,
            counted_bytes=counts.quota_bytes,
            quota_bytes=(bucket.quota.bytes or None) if bucket.quota else None,
            dedup=bucket.deduplicates,
            account_shared_bytes=savings[bucket.sharing.space].referenced
            if bucket.sharing
            else None,
            account_saved_bytes=savings[bucket.sharing.space].saved if bucket.sharing else None,
        )
        for bucket, counts in zip(buckets, await store.usage(buckets), strict=True)
    ]


async def _list_accounts(context: AdminContext, _: api.ListAccounts) -> list[api.AccountInfo]:
    node = context.node
    users = await node.directory.users()
    buckets = await node.store.list_buckets()
    created = [(account.name, account.created_ms) for account in await node.directory.accounts()]
    usage_of = await add_up_usage(context, buckets, lambda bucket: bucket.owner)
    users_of = Counter(user.account for user in users)
    buckets_of = Counter(bucket.owner for bucket in buckets)
    rows = []
    for name, created_ms in [(DEFAULT_ACCOUNT, None), *created]:
        ledger = await node.store.context.quotas.read(name)
        rows.append(
            api.AccountInfo(
                account=name,
                created_ms=created_ms,
                users=users_of[name],
                buckets=buckets_of[name],
                **quota_fields(ledger.quota, usage_of(name)),
            )
        )
    return rows


async def _create_account(context: AdminContext, request: api.CreateAccount) -> None:
    await context.node.directory.create_account(request.account)


async def _remove_account(context: AdminContext, request: api.RemoveAccount) -> None:
    node = context.node
    name = request.account
    bucket = next(
        (bucket for bucket in await node.store.list_buckets() if bucket.owner == name), None
    )
    if bucket is not None and name != DEFAULT_ACCOUNT:
        raise ConfigError(f"account {name} has the bucket {bucket.name}: delete its buckets first")
    await node.directory.remove_account(name)


async def _set_bucket_quota(context: AdminContext, request: api.SetBucketQuota) -> None:
    await context.node.store.set_quota(request.bucket, Quota(request.bytes, request.objects))


async def _set_bucket_dedup(context: AdminContext, request: api.SetBucketDedup) -> None:
    await set_dedup(context.node.store.context, request.bucket, is_on=request.enabled)


async def _set_account_quota(context: AdminContext, request: api.SetAccountQuota) -> None:
    node = context.node
    name = request.account
    if not await node.directory.has_account(name):
        raise NotFoundError("account", name)
    await node.store.set_account_quota(name, Quota(request.bytes, request.objects))


async def set_user_quota(context: AdminContext, request: api.SetUserQuota) -> None:
    """Sets or removes the quota of a user. Raises NotFoundError."""
    node = context.node
    name = request.user
    if (user := await node.directory.find_user(name)) is None:
        raise NotFoundError("user", name)
    await node.store.set_user_quota(user.account, name, Quota(request.bytes, request.objects))


BUCKET_OPERATIONS = (
    AdminOperation(api.ListAllBuckets, _list_buckets),
    AdminOperation(api.ListBucketUsage, _list_usage),
    AdminOperation(api.ListAccounts, _list_accounts),
    AdminOperation(api.CreateAccount, _create_account),
    AdminOperation(api.RemoveAccount, _remove_account),
    AdminOperation(api.SetBucketQuota, _set_bucket_quota),
    AdminOperation(api.SetBucketDedup, _set_bucket_dedup),
    AdminOperation(api.SetAccountQuota, _set_account_quota),
    AdminOperation(api.SetUserQuota, set_user_quota),
)
