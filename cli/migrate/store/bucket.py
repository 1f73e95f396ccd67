"""Makes the buckets of one store equal to those of another: the versions first, and then the settings."""

import attrs
import trio
from msgspec.structs import replace

from cli.migrate.buckets import has_equal_versions, migrate_bucket
from cli.migrate.context import BucketMigration, Migration
from cli.migrate.provenance import Provenance
from cli.migrate.report import Finding
from cli.migrate.settings import copy_versioning, prepare_bucket
from cli.migrate.store.access import copy_access
from cli.migrate.store.client import StoreSide
from cli.migrate.store.findings import report_connections, reporting
from cli.migrate.store.limits import StoreLimits
from cli.migrate.store.plan import (
    FINISHED,
    NEW_BLOCK,
    SETTLED,
    has_block_of_new_buckets,
    has_mark,
    is_backup,
    is_being_restored,
    is_copy_of,
    is_marked,
    is_partial,
    is_put_back,
    is_restored,
    list_own_settings,
    plan_provenance,
    plan_settings,
    with_mark,
    with_provenance,
    without_lifted_denials,
    without_outdated_retention,
)
from cluster.admin.api import backup as api
from cluster.admin.api.buckets import SetBucketDedup
from ext.backup.settings import list_connections, portable_part
from s3.buckets.encryption import BucketEncryption
from s3.buckets.history import with_versioning_begun
from s3.buckets.settings import BucketSettings, encode_settings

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
_OWN_SETTING = (
    "This setting of the target differs from the backup. It stays, and its bucket is not restored completely. Remove "
    "it, repeat the command, and then set it again. --accept-source replaces it, and deletes what was written since "
    "the backup."
)
_REMOVED = (
    "The interrupted run has restored this setting, and somebody has removed it since, so it stays removed. If the "
    "bucket needs it, copy it from the backup with an S3 client."
)
_DONE_BEFORE = "The interrupted run has restored this bucket, so it stays as it is. --accept-source replaces it."
_CHANGED_SINCE = (
    "An earlier run has restored this bucket completely. By now its objects differ from the backup, or cannot be "
    "listed, and it stays as it is. If that was intended, it needs no further run. With --accept-source, the backup "
    "replaces its objects, its policy and its ACLs, and what was written since is deleted."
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
        actual = await self._target.read_settings(self._bucket)
        if actual.encryption.algorithm:
            interim = replace(actual, encryption=BucketEncryption())
            await self._limits.change(_replacing(self._bucket, actual, interim))


@attrs.frozen
class BucketCopier:
    """Copies the buckets of one backup or restore. `copied` has the names of those that were accepted."""

    _run: Migration
    _source: StoreSide
    _target: StoreSide
    _limits: StoreLimits
    _skips_connections: bool
    _is_alone: bool  # single buckets are restored, and not their store
    copied: set[str] = attrs.field(factory=set)
    _finished: set[str] = attrs.field(factory=set)  # restored buckets that still have their marks
    _unfinished: set[str] = attrs.field(factory=set)  # those with which a later run can go on

    def is_resumed(self, name: str) -> bool:
        """Returns whether an earlier run has begun to restore a bucket, which applications may have used since."""
        copy = self._target.buckets.get(name)
        return copy is not None and is_marked(copy) and not self._run.accepts_source

    async def copy(self, run: Migration, name: str) -> None:
        """Copies a bucket, and reports what fails. Raises RemoteError if a server cannot be reached."""
        original = self._source.buckets[name]
        copy = self._target.buckets.get(name)
        if not is_partial(original):
            self._unfinished.add(name)
        if is_being_restored(original):
            run.report.add(Finding(is_loss=True, reason=_HALF_RESTORED, bucket=name))
        elif is_partial(original):
            run.report.add(Finding(is_loss=True, reason=_PARTIAL, bucket=name))
        elif copy is not None and copy.owner_id != original.owner_id:
            run.report.add(Finding(is_loss=True, reason=_OTHER_OWNER, bucket=name))
        elif self.is_resumed(name) and is_restored(copy, original):
            is_equal = await has_equal_versions(run, name)
            reason = _DONE_BEFORE if is_equal else _CHANGED_SINCE
            run.report.add(Finding(is_loss=not is_equal, reason=reason, bucket=name))
            self.copied.add(name)
            self._note_finished(name)
        elif copy is not None and self._keeps_settings(name):
            await self._restore_into(run, name)
        else:
            if copy is not None and (run.accepts_source or is_copy_of(copy, original)):
                async with reporting(self._run, f"settings of {name}"):
                    await self._clear_the_way(name)
            await migrate_bucket(run, name, self._prepare_bucket, self._finish_bucket)

    def _note_finished(self, name: str) -> None:
        self._unfinished.remove(name)
        self._finished.add(name)

    async def end_restore(self) -> None:
        """Takes the marks off the restored buckets, unless a later run must go on with one. Raises RemoteError."""
        while self._finished and not self._unfinished:
            name = self._finished.pop()
            await self._set_provenance(name, Provenance(self._source.buckets[name].created_ms))

    def _keeps_settings(self, name: str) -> bool:
        return is_backup(self._source.buckets[name]) and not self._run.accepts_source

    async def _restore_into(self, run: Migration, name: str) -> None:
        """Restores into a bucket that exists, unless one of its settings could refuse, lock or expire the copies."""
        async with reporting(self._run, f"settings of {name}"):
            wanted = self._plan_settings(name, await self._source.read_settings(name))
            actual = await self._target.read_settings(name)
            if not self._report_own_settings(name, actual, wanted):
                run = attrs.evolve(run, deletes=not self.is_resumed(name))
                await migrate_bucket(run, name, self._prepare_bucket, self._finish_bucket)

    def _plan_settings(self, name: str, original: BucketSettings) -> BucketSettings:
        created_ms = self._source.buckets[name].created_ms
        return plan_settings(original, created_ms, self._source.server.now())

    def _report_own_settings(
        self, name: str, actual: BucketSettings, wanted: BucketSettings
    ) -> bool:
        """Reports the settings that the end of a restore would drop, and returns whether there are any."""
        subjects = list_own_settings(actual, wanted)
        for subject in subjects:
            finding = Finding(is_loss=True, reason=_OWN_SETTING, bucket=name, subject=subject)
            self._run.report.add(finding)
        return bool(subjects)

    def _report_removed_settings(
        self, name: str, actual: BucketSettings, wanted: BucketSettings
    ) -> None:
        for subject in list_own_settings(wanted, actual):
            finding = Finding(is_loss=False, reason=_REMOVED, bucket=name, subject=subject)
            self._run.report.add(finding)

    async def _clear_the_way(self, name: str) -> None:
        """Removes the settings that the source no longer has, if they would refuse or alter the copies."""
        actual = await self._target.read_settings(name)
        if not (actual.policy or actual.lock.mode):
            return
        wanted = await self._source.read_settings(name)
        interim = without_lifted_denials(without_outdated_retention(actual, wanted), wanted)
        if interim != actual:
            await self._limits.change(_replacing(name, actual, interim))

    async def _prepare_bucket(self, bucket: BucketMigration) -> None:
        await prepare_bucket(bucket)
        name = bucket.name
        self.copied.add(name)
        copy = self._target.buckets.get(name)
        dedup = self._source.buckets[name].dedup
        if dedup != (copy is not None and copy.dedup) and (dedup or not self._keeps_settings(name)):
            await self._limits.change(SetBucketDedup(name, enabled=dedup))
        if not self.is_resumed(name) and (
            bucket.stored_provenance is None or bucket.is_from_backup
        ):
            bucket.provenance = await self._first_provenance(bucket)
        # During a restore, applications may write to the bucket.
        if not (bucket.is_new or bucket.is_from_backup):
            bucket.lift_encryption = _DefaultEncryption(self._target, self._limits, name).lift
        if self._is_alone:
            await self._limits.lift_bucket_quota(name)
        is_first_known = not (bucket.is_new or bucket.is_known or self._run.accepts_source)
        if is_first_known and not bucket.is_from_backup:
            await self._clear_the_way(name)  # only now is it known to be a copy

    async def _first_provenance(self, bucket: BucketMigration) -> Provenance:
        provenance = plan_provenance(self._source.buckets[bucket.name], is_alone=self._is_alone)
        is_created = bucket.is_new and bucket.is_from_backup and not self._run.is_dry_run
        if is_created and has_block_of_new_buckets(await self._target.read_settings(bucket.name)):
            return with_mark(provenance, NEW_BLOCK)
        return provenance

    async def _finish_bucket(self, bucket: BucketMigration) -> None:
        """Copies the settings of a bucket whose versions have been copied, and then the ACLs of those."""
        name = bucket.name
        if not await self._copy_settings(bucket):
            return
        await copy_access(bucket, self._source, self._target)
        if not bucket.is_suspended:  # it reports if the target cannot be suspended
            await copy_versioning(bucket)
        if bucket.is_from_backup and not (bucket.has_gaps or bucket.has_failed_keys):
            assert bucket.provenance is not None
            await self._set_provenance(name, with_mark(bucket.provenance, FINISHED))
            self._note_finished(name)

    async def _copy_settings(self, bucket: BucketMigration) -> bool:
        """Returns whether the target has got the settings, now or from the run that this one resumes."""
        name = bucket.name
        outline = self._source.buckets[name]
        original = await self._source.read_settings(name)
        report_connections(
            self._run, name, list_connections(original), is_loss=not self._skips_connections
        )
        wanted = self._plan_settings(name, original)
        if is_put_back(self._target.buckets.get(name), outline):
            # A rewind dates the restored versions by their arrival, and would delete their keys.
            wanted = with_versioning_begun(wanted, self._target.server.now())
        if wanted.lifecycle:
            reason = _RESUMED if is_backup(outline) else _PAUSED
            self._run.report.add(Finding(is_loss=False, reason=reason, bucket=name))
        if bucket.is_new and self._run.is_dry_run:
            return False
        actual = await self._target.read_settings(name)
        if has_mark(bucket.provenance, SETTLED):
            self._report_removed_settings(name, actual, wanted)
            return True
        is_protected = self._keeps_settings(name) or (bucket.is_from_backup and bucket.is_new)
        if is_protected and self._report_own_settings(name, actual, wanted):
            return False
        if actual.lock.enabled and not wanted.lock.enabled:
            bucket.report(_LOCKED, "")
            wanted = replace(wanted, lock=actual.lock)
        if bucket.is_from_backup:
            marks = with_mark(plan_provenance(outline, is_alone=self._is_alone), SETTLED)
            wanted = with_provenance(wanted, marks)
            if wanted == with_provenance(portable_part(actual), marks):
                await self._set_provenance(name, marks)  # which is not counted as a change
                return True
        if wanted != portable_part(actual):
            await self._limits.change(_replacing(name, actual, wanted))
        return True

    async def _set_provenance(self, name: str, provenance: Provenance) -> None:
        """Changes only the provenance. Unlike the S3 request for it, this is not subject to the bucket's policy."""
        if not self._run.is_dry_run:
            actual = await self._target.read_settings(name)
            await self._target.call(_replacing(name, actual, with_provenance(actual, provenance)))


def _replacing(
    name: str, actual: BucketSettings, wanted: BucketSettings
) -> api.ImportBucketSettings:
    return api.ImportBucketSettings(name, encode_settings(wanted), encode_settings(actual))
