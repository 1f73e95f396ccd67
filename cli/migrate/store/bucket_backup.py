"""Makes one bucket of a backup equal to its original: the versions first, then the settings, and then the snapshot."""

import attrs
import trio
from msgspec.structs import replace

from cli.migrate.buckets import migrate_bucket
from cli.migrate.context import BucketMigration, Migration
from cli.migrate.report import Finding
from cli.migrate.server import ServerSource
from cli.migrate.settings import copy_versioning, prepare_bucket
from cli.migrate.store.access import copy_access
from cli.migrate.store.client import StoreSide
from cli.migrate.store.findings import report_connections, reporting
from cli.migrate.store.limits import StoreLimits
from cli.migrate.store.moments import read_one_moment
from cli.migrate.store.runs import list_runs, name_complete, name_incomplete
from cli.migrate.store.settings import (
    plan_backup_settings,
    without_lifted_denials,
    without_outdated_retention,
)
from cli.migrate.store.states import (
    BucketState,
    is_copy_of,
    is_untouched,
    partial_provenance,
    state_of,
)
from cluster.admin.api.backup import BucketOutline, TakeCopySnapshot
from cluster.admin.api.buckets import SetBucketDedup
from cluster.admin.api.snapshots import SnapshotInfo
from ext.backup.settings import list_connections, portable_part
from s3.buckets.encryption import BucketEncryption
from s3.remote import RemoteError

_OTHER_OWNER = (
    "The bucket of this name in the backup belongs to another account, or to an earlier account of the same name. "
    "Restore what you need of it, delete it there with its snapshots, and run the command again."
)
_HALF_RESTORED = "The restore of this bucket has not ended, so it is not copied over its backup. Repeat the restore."
_NO_MOMENT = "This bucket was copied while it could change, and not as of one moment, because"
NO_PAST = "The backup was not changed where it would have lost something, because it cannot keep its past:"
_LOCKED = "Only the backup of this bucket has Object Lock, which cannot be turned off. A restored bucket gets it, too."
_PAUSED = "Lifecycle rules are disabled in a backup. A restore enables them again."


@attrs.define
class BucketBackup:
    """One bucket in the run with the `number`, which is 0 if the target cannot keep runs.

    Afterwards, `is_accepted` says whether the bucket was copied at all, and `runs` has those that it keeps.
    """

    _run: Migration
    _source: StoreSide
    _target: StoreSide
    _limits: StoreLimits
    _name: str
    _number: int
    _skips_connections: bool
    is_accepted: bool = attrs.field(init=False, default=False)
    runs: list[SnapshotInfo] = attrs.field(init=False, factory=list)
    _read_as: str = attrs.field(init=False, default="")
    _is_encryption_lifted: bool = attrs.field(init=False, default=False)
    _lock: trio.Lock = attrs.field(init=False, factory=trio.Lock)

    @property
    def _original(self) -> BucketOutline:
        return self._source.buckets[self._name]

    @property
    def _copy(self) -> BucketOutline | None:
        return self._target.buckets.get(self._name)

    @property
    def _keeps_runs(self) -> bool:
        return self._number > 0 and not self._run.is_dry_run

    async def copy(self) -> None:
        """Copies the bucket, and reports what fails. Raises RemoteError if a server cannot be reached."""
        if state_of(self._original) is BucketState.RESTORING:
            self._report(_HALF_RESTORED)
        elif self._copy is not None and self._copy.owner_id != self._original.owner_id:
            self._report(_OTHER_OWNER)
        elif self._run.is_dry_run:
            await self._copy_from(self._name)
        elif refusal := await read_one_moment(self._source, self._name, self._copy_from):
            self._report(f"{_NO_MOMENT} {refusal}.", is_loss=False)

    def _report(self, reason: str, *, is_loss: bool = True) -> None:
        self._run.report.add(Finding(is_loss=is_loss, reason=reason, bucket=self._name))

    async def _copy_from(self, read_as: str) -> None:
        self._read_as = read_as
        snapshots = {} if read_as == self._name else {self._name: read_as}
        run = attrs.evolve(self._run, source=ServerSource(self._source.server, snapshots))
        if (copy := self._copy) is not None:
            if self._keeps_runs:
                run = attrs.evolve(run, no_destruction=await self._keep_past(copy))
                if is_copy_of(self._original, copy):  # it was restored from this very backup
                    run = attrs.evolve(run, accepts_source=True)
            if run.accepts_source or is_copy_of(copy, self._original):
                async with reporting(run, f"settings of {self._name}"):
                    await self._clear_the_way()
        await migrate_bucket(run, self._name, self._prepare, self._finish)

    async def _keep_past(self, copy: BucketOutline) -> str:
        """Takes a snapshot, unless the previous run has ended with one. Returns the finding if that fails, or ""."""
        try:
            self.runs = list_runs(await self._target.list_snapshots(self._name))
            is_kept = any(run.name == name_complete(self._number - 1) for run in self.runs)
            if not (copy.is_empty or (is_kept and is_untouched(copy))):
                await self._keep(name_incomplete(self._number))
        except RemoteError as error:
            if error.is_general:
                raise
            return f"{NO_PAST} {error}."
        return ""

    async def _keep(self, name: str) -> None:
        self.runs.append(await self._target.call(TakeCopySnapshot(self._name, name)))

    async def _clear_the_way(self) -> None:
        """Removes the settings that the source no longer has, if they would refuse or alter the copies."""
        actual = await self._target.read_settings(self._name)
        if actual.policy or actual.lock.mode:
            wanted = await self._source.read_settings(self._name)
            interim = without_lifted_denials(without_outdated_retention(actual, wanted), wanted)
            await self._limits.replace_settings(self._name, actual, interim)

    async def _prepare(self, bucket: BucketMigration) -> None:
        if bucket.stored_provenance is None:
            bucket.provenance = partial_provenance(self._original)
        await prepare_bucket(bucket)
        self.is_accepted = True
        dedup = self._original.dedup
        if dedup != (self._copy is not None and self._copy.dedup):
            await self._limits.change(SetBucketDedup(self._name, enabled=dedup))
        if not bucket.is_new:
            bucket.lift_encryption = self._lift_encryption
        if not (bucket.is_new or bucket.is_known or bucket.run.accepts_source):
            await self._clear_the_way()  # only now is it known to be a copy

    async def _lift_encryption(self) -> None:
        """Removes the default encryption, which would encrypt the copy of a version from a time without it."""
        async with self._lock:
            if not self._is_encryption_lifted:
                actual = await self._target.read_settings(self._name)
                interim = replace(actual, encryption=BucketEncryption())
                await self._limits.replace_settings(self._name, actual, interim)
                self._is_encryption_lifted = True

    async def _finish(self, bucket: BucketMigration) -> None:
        is_whole = not (bucket.has_gaps or bucket.has_failed_keys)
        original = await self._source.read_settings(self._name)
        connections = list_connections(original)
        report_connections(self._run, self._name, connections, is_loss=not self._skips_connections)
        now = self._source.server.now()
        wanted = plan_backup_settings(original, self._original.created_ms, now)
        if wanted.lifecycle:
            self._report(_PAUSED, is_loss=False)
        if bucket.is_new and self._run.is_dry_run:
            self._run.report.counts.setting_changes += 1
            return
        actual = await self._target.read_settings(self._name)
        if actual.lock.enabled and not wanted.lock.enabled:
            self._report(_LOCKED, is_loss=False)
            wanted = replace(wanted, lock=actual.lock)
        await self._limits.replace_settings(self._name, portable_part(actual), wanted)
        await copy_access(bucket, self._source, self._read_as, self._target)
        if not bucket.is_suspended:  # it reports if the target cannot be suspended
            await copy_versioning(bucket)
        if is_whole and self._keeps_runs:
            await self._keep(name_complete(self._number))
