"""Carries quotas and encryption keys over, in an order in which they do not hinder the copying."""

from typing import Any, NamedTuple

import attrs
import trio

from cli.migrate.context import Migration
from cli.migrate.report import Finding
from cli.migrate.store.client import StoreSide
from cluster.admin.api.backup import GetStoreDescription, ImportBucketSettings
from cluster.admin.api.base import AdminRequest
from cluster.admin.api.buckets import SetAccountQuota, SetBucketQuota, SetUserQuota
from cluster.admin.api.iam import (
    CreateEncryptionKey,
    DisableEncryptionKey,
    EnableEncryptionKey,
    ListEncryptionKeys,
)
from cluster.base.ids import principal_name
from cluster.objects.model import Quota
from s3.buckets.settings import BucketSettings, encode_settings

_AUTOMATIC_KEY = "aws/s3"  # a store creates it at its first use
_OWN_QUOTA = "This quota of the target differs from the backup, and stays as it is."
_SURPLUS_KEY = (
    "Only the target has this key, which is disabled. Delete it there once no object needs it."
)


class _Holder(NamedTuple):
    """What a quota applies to: a bucket, an account, or a user of an account."""

    bucket: str = ""
    account: str = ""
    user: str = ""

    def describe(self) -> str:
        if self.bucket:
            return f"quota of bucket {self.bucket}"
        return f"quota of user {self.user}" if self.user else f"quota of account {self.account}"


def _quotas_of(side: StoreSide) -> dict[_Holder, Quota]:
    quotas = {
        _Holder(account=setting.account, user=setting.user): Quota(setting.bytes, setting.objects)
        for setting in side.description.quotas
    }
    for name, bucket in side.buckets.items():
        if quota := Quota(bucket.quota_bytes, bucket.quota_objects):
            quotas[_Holder(bucket=name)] = quota
    return quotas


@attrs.define
class StoreLimits:
    """What can make the target refuse a write. The coroutines raise RemoteError."""

    _run: Migration
    _source: StoreSide
    _target: StoreSide
    # Those that the target has now. After a request that has failed, a quota is unknown, which is None.
    _quotas: dict[_Holder, Quota | None] = attrs.field(init=False)
    _wanted: dict[_Holder, Quota] = attrs.field(init=False)
    _kept: set[_Holder] = attrs.field(init=False, factory=set)
    _lock: trio.Lock = attrs.field(init=False, factory=trio.Lock)

    def __attrs_post_init__(self) -> None:
        self._quotas = {**_quotas_of(self._target)}
        self._wanted = _quotas_of(self._source)

    async def keep_own_quotas(self, bucket: str = "") -> None:
        """Protects and reports the present quota of a bucket, or else all others, if the source's differ."""
        outlines = {}
        description = await self._target.call(GetStoreDescription())
        if bucket:
            outlines[bucket] = await self._target.read_outline(bucket)
        for holder, quota in _quotas_of(
            StoreSide(self._target.server, description, outlines)
        ).items():
            if holder.bucket != bucket:
                continue
            if quota != self._wanted.get(holder) and holder not in self._kept:
                self._kept.add(holder)
                finding = Finding(is_loss=False, reason=_OWN_QUOTA, subject=holder.describe())
                self._run.report.add(finding)

    async def remove_surplus_quotas(self) -> None:
        """Call it before identities are removed, because a later namesake would inherit their quotas."""
        for holder in sorted(self._quotas.keys() - self._wanted.keys()):
            if not holder.bucket or holder.bucket in self._source.buckets:
                await self._set_quota(holder, Quota())

    async def lift_quotas(self, name: str) -> None:
        """Removes the quotas that apply to a bucket until `copy_quotas`. The source may hold more than they allow."""
        bucket = self._source.buckets[name]
        account = principal_name(bucket.owner_id)
        await self._set_quota(_Holder(bucket=name), Quota())
        await self._set_quota(_Holder(account=account), Quota())
        await self._set_quota(_Holder(account=account, user=bucket.creator), Quota())

    async def copy_quotas(self, buckets: set[str]) -> None:
        """Sets the quotas of all accounts and users, and of these buckets."""
        for holder, quota in self._wanted.items():
            if not holder.bucket or holder.bucket in buckets:
                await self._set_quota(holder, quota)

    async def copy_bucket_quota(self, name: str) -> None:
        """Sets the quota of a bucket."""
        original = self._source.buckets[name]
        await self._set_quota(
            _Holder(bucket=name), Quota(original.quota_bytes, original.quota_objects)
        )

    async def _set_quota(self, holder: _Holder, quota: Quota) -> None:
        async with self._lock:
            if holder in self._kept or self._quotas.get(holder, Quota()) == quota:
                return
            self._quotas[holder] = None
            if holder.bucket:
                await self.change(SetBucketQuota(holder.bucket, quota.bytes, quota.objects))
            elif holder.user:
                await self.change(SetUserQuota(holder.user, quota.bytes, quota.objects))
            else:
                await self.change(SetAccountQuota(holder.account, quota.bytes, quota.objects))
            self._quotas[holder] = quota

    async def copy_encryption_keys(self) -> None:
        """Gives the target keys of the same names and states, with secrets of its own."""
        wanted = await _read_encryption_keys(self._source)
        actual = await _read_encryption_keys(self._target)
        for name in sorted(wanted.keys() - actual.keys() - {_AUTOMATIC_KEY}):
            await self.change(CreateEncryptionKey(name))
            actual[name] = True
        for name in sorted(actual.keys() - wanted.keys() - {_AUTOMATIC_KEY}):
            subject = f"encryption key {name}"
            self._run.report.add(Finding(is_loss=False, reason=_SURPLUS_KEY, subject=subject))
        for name, is_enabled in actual.items():
            should_be_enabled = wanted.get(name, name == _AUTOMATIC_KEY)
            if is_enabled != should_be_enabled:
                kind = EnableEncryptionKey if should_be_enabled else DisableEncryptionKey
                await self.change(kind(name))

    async def replace_settings(self, name: str, old: BucketSettings, new: BucketSettings) -> None:
        """Gives a bucket other settings, if it still has the `old` ones."""
        if new != old:
            await self.change(
                ImportBucketSettings(name, encode_settings(new), encode_settings(old))
            )

    async def change(self, request: AdminRequest[Any]) -> None:
        """Counts a change of a setting, and makes it unless this is a dry run."""
        self._run.report.counts.setting_changes += 1
        if not self._run.is_dry_run:
            await self._target.call(request)


async def _read_encryption_keys(side: StoreSide) -> dict[str, bool]:
    """Returns whether each key is enabled, by its name."""
    keys = await side.call(ListEncryptionKeys())
    return {key.encryption_key: not key.disabled for key in keys}
