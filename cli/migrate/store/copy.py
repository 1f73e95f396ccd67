"""Makes one store equal to another: its identities first, then each bucket as its owner, and the quotas last."""

from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import get_args

import attrs
import trio
from msgspec.structs import replace

from cli.migrate.buckets import SURPLUS_BUCKET, migrate_bucket
from cli.migrate.context import BucketMigration, Migration
from cli.migrate.provenance import Provenance
from cli.migrate.report import Finding
from cli.migrate.settings import copy_versioning, prepare_bucket
from cli.migrate.store.access import copy_access
from cli.migrate.store.client import StoreSide, read_side
from cli.migrate.store.limits import StoreLimits
from cli.migrate.store.plan import (
    is_backup,
    is_being_restored,
    is_copy_of,
    is_partial,
    is_put_back,
    is_restored,
    judge_store,
    marks_restore,
    plan_provenance,
    plan_settings,
    with_provenance,
    without_lifted_denials,
    without_outdated_retention,
)
from cluster.admin.api import backup as api
from cluster.admin.api.buckets import SetBucketDedup
from cluster.base.errors import ConfigError
from ext.backup.settings import list_connections, portable_part
from s3.buckets.encryption import BucketEncryption
from s3.buckets.history import with_versioning_begun
from s3.buckets.settings import BucketSettings, decode_settings, encode_settings
from s3.remote import RemoteError, RemoteS3

_OTHER_STORE = (
    "nothing was changed, because TARGET has data or identities of its own: it is not a copy of SOURCE, or its restore "
    "has ended. Check the order of the two. If SOURCE has lost its data, restore it from TARGET first. Once SOURCE has "
    "everything that should be kept, run the command a single time with --accept-source"
)
_OTHER_OWNER = (
    "The bucket of this name in the target belongs to another account, or to an earlier account of the same name. "
    "Delete it there, and run the command again."
)
_HALF_RESTORED = (
    "The restore of this bucket has not ended, so it is not copied over its backup. Repeat the restore. If an object "
    "cannot be restored, delete it from the backup first."
)
_PARTIAL = (
    "The first backup of this bucket was interrupted, so it lacks its policy, its other settings and perhaps objects, "
    "and is not restored. Create the bucket with its settings, and copy the objects with an S3 client."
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
_CHANGED_MEANWHILE = (
    "These differ from the backup and stay as they are, because they may have been changed since the restore began. "
    "--accept-source replaces them."
)
_CONNECTION = (
    "Connections to other systems are not copied, because both stores would then act on them. Keep them in a "
    "declaration, apply that after a restore, and add --skip-connections to this command."
)
_SKIPPED = "Connections to other systems are not copied. Set them up again after a restore."
_TOKENS = (
    "Admin tokens work only in the store that has issued them. Create new ones after a restore."
)
_LOCKED = "Only the target has Object Lock, which cannot be turned off."
_PAUSED = "Lifecycle rules are disabled in a backup. A restore enables them again."
_RESUMED = (
    "The source is a backup, so the lifecycle rules that it has paused are in force in the target."
)


@attrs.define
class _DefaultEncryption:
    """That of a bucket in the target. It would encrypt the copy of a version that was written while there was none."""

    _target: StoreSide
    _limits: StoreLimits
    _bucket: str
    _is_lifted: bool = False
    _lock: trio.Lock = attrs.field(factory=trio.Lock)

    async def lift(self) -> None:
        """Removes it, unless an earlier call has. Raises RemoteError."""
        if self._is_lifted:
            return
        async with self._lock:
            if not self._is_lifted:
                await self._remove()
                self._is_lifted = True

    async def _remove(self) -> None:
        actual = await _read_settings(self._target, self._bucket)
        if actual.encryption.algorithm:
            interim = encode_settings(replace(actual, encryption=BucketEncryption()))
            await self._limits.change(api.ImportBucketSettings(self._bucket, interim))


@attrs.frozen
class StoreCopy:
    """One run of a backup or a restore. Make it with `plan_store_copy`."""

    _run: Migration
    _source: StoreSide
    _target: StoreSide
    _limits: StoreLimits
    _skips_connections: bool
    _chosen: Sequence[str]  # the buckets to restore, or none for the whole store
    _copied: set[str] = attrs.field(factory=set)  # the buckets that were accepted

    @property
    def names(self) -> list[str]:
        """The names of the buckets to copy."""
        return list(self._chosen or self._source.buckets)

    async def run(self) -> None:
        """Copies everything, and reports what fails. Raises RemoteError if a server cannot be reached."""
        if not self._chosen:
            await self._copy_store()
        for name in self._chosen:
            await self._restore_alone(name)

    async def _copy_store(self) -> None:
        report = self._run.report
        self._report_connections("", self._source.description.connections)
        if self._source.description.tokens:
            report.add(Finding(is_loss=False, reason=_TOKENS, subject="admin tokens"))
        is_resumed = any(map(self._is_resumed, self._source.buckets))
        if is_resumed:
            await self._compare_identities()
        else:
            await self._copy_identities()
        run = attrs.evolve(self._run, lift_quotas=self._limits.lift_quotas)
        for name, original in self._source.buckets.items():
            if is_resumed and is_restored(self._target.buckets.get(name), original):
                self._copied.add(name)
            else:
                await self._copy_bucket(run, name)
        async with self._reporting("quotas"):
            await self._limits.copy_quotas(self._copied)
        for name in sorted(self._target.buckets.keys() - self._source.buckets.keys()):
            report.add(Finding(is_loss=True, reason=SURPLUS_BUCKET, bucket=name))

    def _is_resumed(self, name: str) -> bool:
        """Returns whether an earlier run has begun to restore a bucket, which applications may have used since."""
        copy = self._target.buckets.get(name)
        return copy is not None and is_being_restored(copy) and not self._run.accepts_source

    async def _restore_alone(self, name: str) -> None:
        """Restores a bucket, and leaves the identities, their quotas and the encryption keys as they are."""
        original = self._source.buckets.get(name)
        copy = self._target.buckets.get(name)
        is_in_use = copy is not None and not (copy.is_empty or is_being_restored(copy))
        if original is None or not is_backup(original):
            refusal = _NO_BACKUP
        elif original.owner_id not in self._target.description.owner_ids:
            refusal = _NO_ACCOUNT
        elif is_in_use and not self._run.accepts_source:
            refusal = _IN_USE
        else:
            await self._copy_bucket(self._run, name)
            if name in self._copied:
                async with self._reporting("quotas"):
                    await self._limits.copy_bucket_quota(name)
            return
        self._run.report.add(Finding(is_loss=True, reason=refusal, bucket=name))

    async def _copy_bucket(self, run: Migration, name: str) -> None:
        original = self._source.buckets[name]
        copy = self._target.buckets.get(name)
        if is_being_restored(original):
            run.report.add(Finding(is_loss=True, reason=_HALF_RESTORED, bucket=name))
        elif is_partial(original):
            run.report.add(Finding(is_loss=True, reason=_PARTIAL, bucket=name))
        elif copy is not None and copy.owner_id != original.owner_id:
            run.report.add(Finding(is_loss=True, reason=_OTHER_OWNER, bucket=name))
        else:
            if copy is not None and (run.accepts_source or is_copy_of(copy, original)):
                async with self._reporting(f"settings of {name}"):
                    await self._clear_the_way(name)
            run = attrs.evolve(run, deletes=not self._is_resumed(name))
            await migrate_bucket(run, name, self._prepare_bucket, self._finish_bucket)

    async def _clear_the_way(self, name: str) -> None:
        """Removes the settings that the source no longer has, if they would refuse or alter the copies."""
        actual = await _read_settings(self._target, name)
        if not (actual.policy or actual.lock.mode):
            return
        wanted = await _read_settings(self._source, name)
        interim = without_lifted_denials(without_outdated_retention(actual, wanted), wanted)
        if interim != actual:
            await self._limits.change(api.ImportBucketSettings(name, encode_settings(interim)))

    async def _copy_identities(self) -> None:
        async with self._reporting("quotas"):
            await self._limits.remove_surplus_quotas()
        for kind in get_args(api.IdentityKind):
            async with self._reporting(f"identities of the kind {kind}"):
                await self._copy_kind(kind)
        async with self._reporting("encryption keys"):
            await self._limits.copy_encryption_keys()

    async def _compare_identities(self) -> None:
        for kind in get_args(api.IdentityKind):
            subject = f"identities of the kind {kind}"
            async with self._reporting(subject):
                changes = await _transfer(self._source, self._target, kind, is_dry_run=True)
                if changes.changed or changes.problems:
                    finding = Finding(is_loss=True, reason=_CHANGED_MEANWHILE, subject=subject)
                    self._run.report.add(finding)

    async def _copy_kind(self, kind: api.IdentityKind) -> None:
        report = self._run.report
        changes = await _transfer(self._source, self._target, kind, is_dry_run=self._run.is_dry_run)
        report.counts.identity_changes += changes.changed
        for subject, reason in changes.problems:
            report.add(Finding(is_loss=True, reason=reason, subject=subject))

    async def _prepare_bucket(self, bucket: BucketMigration) -> None:
        await prepare_bucket(bucket)
        name = bucket.name
        self._copied.add(name)
        copy = self._target.buckets.get(name)
        dedup = self._source.buckets[name].dedup
        if dedup != (copy is not None and copy.dedup):
            await self._limits.change(SetBucketDedup(name, enabled=dedup))
        if bucket.stored_provenance is None or self._chosen:
            bucket.provenance = self._unfinished_provenance(name)
        # During a restore, applications may write to the bucket.
        if not (bucket.is_new or bucket.is_from_backup):
            bucket.lift_encryption = _DefaultEncryption(self._target, self._limits, name).lift
        if self._chosen:
            await self._limits.lift_bucket_quota(name)
        if not (bucket.is_new or bucket.is_known or self._run.accepts_source):
            await self._clear_the_way(name)  # only now is it known to be a copy

    def _unfinished_provenance(self, name: str) -> Provenance:
        return plan_provenance(self._source.buckets[name], is_alone=bool(self._chosen))

    async def _finish_bucket(self, bucket: BucketMigration) -> None:
        """Copies the settings of a bucket whose versions have been copied, and then the ACLs of those."""
        name = bucket.name
        outline = self._source.buckets[name]
        original = await _read_settings(self._source, name)
        self._report_connections(name, list_connections(original))
        wanted = plan_settings(original, outline.created_ms, self._source.server.now())
        if is_put_back(self._target.buckets.get(name), outline):
            # A rewind dates the restored versions by their arrival, and would delete their keys.
            wanted = with_versioning_begun(wanted, self._target.server.now())
        if wanted.lifecycle:
            reason = _RESUMED if is_backup(outline) else _PAUSED
            self._run.report.add(Finding(is_loss=False, reason=reason, bucket=name))
        if bucket.is_new and self._run.is_dry_run:
            return
        actual = await _read_settings(self._target, name)
        if actual.lock.enabled and not wanted.lock.enabled:
            bucket.report(_LOCKED, "")
            wanted = replace(wanted, lock=actual.lock)
        is_whole = not (bucket.has_gaps or bucket.has_failed_keys)
        # A restore stays marked until its last step, because a later run skips what has been restored.
        is_marked = is_backup(outline) and (marks_restore(bucket.provenance) or not is_whole)
        interim = (
            with_provenance(wanted, self._unfinished_provenance(name)) if is_marked else wanted
        )
        if interim != portable_part(actual):
            await self._limits.change(api.ImportBucketSettings(name, encode_settings(interim)))
        await copy_access(bucket, self._source, self._target)
        if not bucket.is_suspended:  # it reports if the target cannot be suspended
            await copy_versioning(bucket)
        if is_marked and is_whole:
            await self._limits.change(api.ImportBucketSettings(name, encode_settings(wanted)))

    def _report_connections(self, bucket: str, subjects: Iterable[str]) -> None:
        is_loss = not self._skips_connections
        reason = _CONNECTION if is_loss else _SKIPPED
        for subject in subjects:
            finding = Finding(is_loss=is_loss, reason=reason, bucket=bucket, subject=subject)
            self._run.report.add(finding)

    @asynccontextmanager
    async def _reporting(self, subject: str) -> AsyncIterator[None]:
        """Reports a refusal within the block, so that the other steps are still taken."""
        try:
            yield
        except RemoteError as error:
            if error.is_general:
                raise
            reason = f"These are incomplete. {error}"
            self._run.report.add(Finding(is_loss=True, reason=reason, subject=subject))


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
    return StoreCopy(
        run, source, target, StoreLimits(run, source, target), skips_connections, buckets
    )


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


async def _read_settings(side: StoreSide, bucket: str) -> BucketSettings:
    return decode_settings(await side.call(api.GetBucketSettings(bucket)))
