"""Makes one store equal to another: its identities first, then each bucket as its owner, and the quotas last."""

from collections.abc import Sequence
from typing import get_args

import attrs

from cli.migrate.buckets import SURPLUS_BUCKET
from cli.migrate.context import Migration
from cli.migrate.report import Finding
from cli.migrate.store.bucket import BucketCopier
from cli.migrate.store.client import StoreSide, read_side
from cli.migrate.store.findings import CHANGED_MEANWHILE, report_connections, reporting
from cli.migrate.store.limits import StoreLimits
from cli.migrate.store.plan import (
    is_backup,
    is_marked,
    is_restored,
    is_restored_with_store,
    judge_store,
)
from cluster.admin.api import backup as api
from cluster.base.errors import ConfigError
from s3.remote import RemoteS3

_OTHER_STORE = (
    "nothing was changed, because TARGET has data or identities of its own: it is not a copy of SOURCE, or its restore "
    "has ended. Check the order of the two. If SOURCE has lost its data, restore it from TARGET first. Once SOURCE has "
    "everything that should be kept, run the command a single time with --accept-source"
)
_NO_BACKUP = "The source has no backup of this bucket. With BUCKET, --whole-store only restores."
_NO_ACCOUNT = (
    "The target does not have the account of this bucket, or only a later one of the same name. Restore the whole "
    "store, or copy the objects with an S3 client."
)
_IN_USE = (
    "The target has objects in this bucket, so nothing was changed. With --accept-source, the backup replaces them, "
    "and what was written since is deleted."
)
_WITH_STORE = "Nothing was changed, because a restore of the whole store has not ended. Repeat that one first."
_HAS_ENDED = (
    "An earlier restore of this bucket has ended, so it was neither compared nor changed. With --accept-source, the "
    "backup replaces it, and what was written since is deleted."
)
_TOKENS = (
    "Admin tokens work only in the store that has issued them. Create new ones after a restore."
)


@attrs.frozen
class StoreCopy:
    """One run of a backup or a restore. Make it with `plan_store_copy`."""

    _run: Migration
    _source: StoreSide
    _target: StoreSide
    _limits: StoreLimits
    _buckets: BucketCopier
    _skips_connections: bool
    _chosen: Sequence[str]  # the buckets to restore, or none for the whole store

    @property
    def names(self) -> list[str]:
        """The names of the buckets to copy."""
        return list(self._chosen or self._source.buckets)

    async def run(self) -> None:
        """Copies everything, and reports what fails. Raises RemoteError if a server cannot be reached."""
        if not self._chosen:
            await self._copy_store()
            return
        for name in self._chosen:
            await self._restore_alone(name)
        async with reporting(self._run, "quotas"):
            await self._limits.keep_changed_quotas()
            for name in sorted(self._buckets.copied):
                await self._limits.copy_bucket_quota(name)
            await self._buckets.end_restore()

    async def _copy_store(self) -> None:
        report = self._run.report
        report_connections(
            self._run, "", self._source.description.connections, is_loss=not self._skips_connections
        )
        if self._source.description.tokens:
            report.add(Finding(is_loss=False, reason=_TOKENS, subject="admin tokens"))
        is_restore = any(map(is_backup, self._source.buckets.values()))
        is_resumed = any(map(self._buckets.is_resumed, self._source.buckets))
        if is_restore and not self._run.accepts_source:
            self._limits.keep_own_quotas()
        if is_resumed:
            await self._compare_identities()
        else:
            await self._copy_identities()
        run = attrs.evolve(self._run, lift_quotas=self._limits.lift_quotas)
        for name, original in self._source.buckets.items():
            has_ended = is_resumed and not self._buckets.is_resumed(name)
            if has_ended and is_restored(self._target.buckets.get(name), original):
                report.add(Finding(is_loss=True, reason=_HAS_ENDED, bucket=name))
            else:
                await self._buckets.copy(run, name)
        async with reporting(self._run, "quotas"):
            if is_restore:
                await self._limits.keep_changed_quotas()
            await self._limits.copy_quotas(self._buckets.copied)
            await self._buckets.end_restore()
        for name in sorted(self._target.buckets.keys() - self._source.buckets.keys()):
            report.add(Finding(is_loss=True, reason=SURPLUS_BUCKET, bucket=name))

    async def _restore_alone(self, name: str) -> None:
        """Restores a bucket without its quota, and leaves the identities and the encryption keys as they are."""
        original = self._source.buckets.get(name)
        copy = self._target.buckets.get(name)
        is_in_use = copy is not None and not (copy.is_empty or is_marked(copy))
        if original is None or not is_backup(original):
            refusal = _NO_BACKUP
        elif original.owner_id not in self._target.description.owner_ids:
            refusal = _NO_ACCOUNT
        elif copy is not None and is_restored_with_store(copy):
            refusal = _WITH_STORE
        elif is_in_use and not self._run.accepts_source:
            refusal = _IN_USE
        else:
            if not self._run.accepts_source:
                self._limits.keep_own_quotas(name)
            await self._buckets.copy(self._run, name)
            return
        self._run.report.add(Finding(is_loss=True, reason=refusal, bucket=name))

    async def _copy_identities(self) -> None:
        async with reporting(self._run, "quotas"):
            await self._limits.remove_surplus_quotas()
        for kind in get_args(api.IdentityKind):
            async with reporting(self._run, f"identities of the kind {kind}"):
                await self._copy_kind(kind)
        async with reporting(self._run, "encryption keys"):
            await self._limits.copy_encryption_keys()

    async def _compare_identities(self) -> None:
        for kind in get_args(api.IdentityKind):
            subject = f"identities of the kind {kind}"
            async with reporting(self._run, subject):
                changes = await _transfer(self._source, self._target, kind, is_dry_run=True)
                if changes.changed or changes.problems:
                    finding = Finding(is_loss=True, reason=CHANGED_MEANWHILE, subject=subject)
                    self._run.report.add(finding)

    async def _copy_kind(self, kind: api.IdentityKind) -> None:
        report = self._run.report
        changes = await _transfer(self._source, self._target, kind, is_dry_run=self._run.is_dry_run)
        report.counts.identity_changes += changes.changed
        for subject, reason in changes.problems:
            report.add(Finding(is_loss=True, reason=reason, subject=subject))


async def plan_store_copy(
    run: Migration, source_server: RemoteS3, buckets: Sequence[str], *, skips_connections: bool
) -> StoreCopy:
    """Examines both stores, and makes their clients act as the owner of each bucket. It changes neither store.

    If `buckets` are named, only these are restored.

    Raises:
        ConfigError: The target must not be made equal to this source.
        RemoteError: A store cannot be reached, or refuses the key.
    """
    source = await read_side(source_server)
    target = await read_side(run.target)
    if source.description.recipient == target.description.recipient:
        raise ConfigError(
            "SOURCE and TARGET have the same master key, so they are one store, or one is a copy of the other's "
            "files. Form a new store as TARGET"
        )
    if not (buckets or run.accepts_source or await _may_overwrite(source, target)):
        raise ConfigError(_OTHER_STORE)
    owners = {
        name: f"{bucket.owner_id} {bucket.creator}".strip()
        for name, bucket in source.buckets.items()
    }
    source.server.owners = owners
    target.server.owners = owners
    limits = StoreLimits(run, source, target)
    copier = BucketCopier(run, source, target, limits, skips_connections, is_alone=bool(buckets))
    return StoreCopy(run, source, target, limits, copier, skips_connections, buckets)


async def _may_overwrite(source: StoreSide, target: StoreSide) -> bool:
    """Without objects, the target must have no identities, or some from an earlier run."""
    is_copy = judge_store(source.buckets, target.buckets)
    if is_copy is not None:
        return is_copy
    compared = [
        await _transfer(source, target, kind, is_dry_run=True)
        for kind in get_args(api.IdentityKind)
    ]
    return any(kind.shared for kind in compared) or not any(kind.present for kind in compared)


async def _transfer(
    source: StoreSide, target: StoreSide, kind: api.IdentityKind, *, is_dry_run: bool
) -> api.IdentityChanges:
    """Passes on all pages of a kind, which this process cannot decrypt, and adds up the results."""
    total = api.IdentityChanges(present=0, shared=0, changed=0, problems=[])
    after: str | None = ""
    while after is not None:
        page = await source.call(api.ExportIdentities(kind, target.description.recipient, after))
        changes = await target.call(api.ImportIdentities(page.encrypted, is_dry_run))
        total = api.IdentityChanges(
            present=total.present + changes.present,
            shared=total.shared + changes.shared,
            changed=total.changed + changes.changed,
            problems=total.problems + changes.problems,
        )
        after = page.after
    return total
