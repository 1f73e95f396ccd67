"""Restores what a store has lost altogether: single buckets, or all with the identities.

A bucket admits only the root key from its creation until it is complete. One last change then gives it its settings and
opens it. So no application sees it without its policy, and a repeated restore leaves an open bucket alone.
"""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial

import attrs
from msgspec.structs import replace

from cli.migrate.buckets import migrate_bucket
from cli.migrate.context import BucketMigration, Migration
from cli.migrate.report import Finding, MigrationReport
from cli.migrate.server import ServerSource
from cli.migrate.settings import copy_versioning, prepare_bucket
from cli.migrate.store.access import copy_access
from cli.migrate.store.client import StoreSide
from cli.migrate.store.findings import reporting
from cli.migrate.store.identities import compare_identities, copy_identities
from cli.migrate.store.limits import StoreLimits
from cli.migrate.store.moments import read_one_moment
from cli.migrate.store.runs import find_as_of, find_default, list_runs
from cli.migrate.store.settings import (
    list_changed_settings,
    list_own_settings,
    narrow_to_both,
    plan_restored_settings,
)
from cli.migrate.store.states import (
    BucketState,
    gone_since_ms,
    is_copy_of,
    is_from_other_run,
    is_used,
    lacks_settings,
    restoring_provenance,
    state_of,
)
from cluster.admin.api.backup import BucketOutline, NoteRestore
from cluster.admin.api.buckets import SetBucketDedup
from cluster.admin.api.snapshots import SnapshotInfo
from cluster.base.errors import ConfigError

_NOT_NEW = (
    "nothing was changed, because a whole store is restored only into a new one, without buckets, users or policies. "
    "Name a bucket to restore its objects. If the store has a declaration, start it without that"
)
_TOO_OLD = (
    "nothing was changed: upgrade the store to this version, and run `storectl cluster upgrade`"
)
_NO_RUN = (
    "The backup has no complete run of this bucket by that time. Name the bucket to see its runs."
)
_GONE = "The store had deleted this bucket, so it is not restored. Name it to restore it."
_PARTIAL = (
    "The first backup of this bucket was interrupted, so this run lacks its policy, its other settings and perhaps "
    "objects, and is not restored. "
    "Name the bucket together with --into, and set the new one up yourself."
)
_NO_ACCOUNT = (
    "The store does not have the account of this bucket, or only a later one of the same name. Create another bucket, "
    "and name it with --into."
)
_DONE = "An earlier run has restored this bucket, so it was neither compared nor changed."
_TAKEN = "The store has a bucket of its own with this name, which stays as it is. Name it to add the backup's objects."
_OWN_SETTING = (
    "The bucket was given this setting during its restore, and stays closed. Remove the setting, repeat the command, "
    "and then set it again."
)
_CLOSED = (
    "This bucket is incomplete, so only the root key may use it. Fix the cause and repeat the command, or add "
    "--accept-data-loss to open it as it is."
)
_OTHER_RUN = (
    "An earlier restore has begun to fill this bucket from another run, and a client has written to it since. Repeat "
    "that restore, or delete the bucket."
)
_LOCKED = "Only the store's bucket has Object Lock, which cannot be turned off."
_CHANGED = (
    "This setting has changed since that run, perhaps by an intruder. The bucket has the settings of the run, but only "
    "the grants and the default retention that it still had at the last run, and the denials of both. Check them."
)
_PAUSED = "The lifecycle rules stay disabled, as they could delete old objects at once. Check them, and enable them."
_LOSSES = (
    "This run has lost objects, which were given up in the backup. A later run has those that the "
    "store still had then."
)


@attrs.frozen
class Restore:
    """One run of a restore.

    Attributes:
        chosen: The run of each bucket to restore, or None for what the backup has now.
        is_whole: The identities and the quotas of accounts are restored, too.
        is_earlier: The operator has asked for an earlier time, so the lifecycle rules stay disabled.
        accepts_loss: A bucket is opened although some of its objects could not be copied.
    """

    _run: Migration
    _backup: StoreSide
    _store: StoreSide
    chosen: Mapping[str, SnapshotInfo | None]
    is_whole: bool
    is_earlier: bool
    accepts_loss: bool
    _unfinished: set[str] = attrs.field(init=False, factory=set)

    @property
    def names(self) -> list[str]:
        """The buckets to restore."""
        return list(self.chosen)

    async def run(self) -> None:
        """Copies everything, and reports what fails. Raises RemoteError if a server cannot be reached."""
        limits = StoreLimits(self._run, self._backup, self._store)
        if self.is_whole and not await self._restore_identities(limits):
            return
        for name in self.chosen:
            await self._restore_bucket(limits, name)
        if self.is_whole and not self._unfinished:
            async with reporting(self._run, "quotas"):
                await limits.keep_own_quotas()
                await limits.copy_quotas(set())
                await self._note(NoteRestore())

    async def _note(self, progress: NoteRestore) -> None:
        if not self._run.is_dry_run:
            await self._store.call(progress)

    async def _restore_identities(self, limits: StoreLimits) -> bool:
        """Copies them only once, so that what is revoked afterwards stays so. Returns whether to go on."""
        progress = self._store.description.progress
        assert progress is not None
        if progress.has_identities:
            return True
        backup_id = _identify(self._backup)
        await self._note(NoteRestore(backup_id))
        losses = self._run.report.count_losses()
        await copy_identities(self._run, self._backup, self._store)
        async with reporting(self._run, "encryption keys"):
            await limits.copy_encryption_keys()
        if self._run.report.count_losses() > losses and not self.accepts_loss:
            return False
        await self._note(NoteRestore(backup_id, has_identities=True))
        return True

    def _report(self, name: str, reason: str, *, is_loss: bool = True, subject: str = "") -> None:
        self._run.report.add(Finding(is_loss=is_loss, reason=reason, bucket=name, subject=subject))

    async def _restore_bucket(self, limits: StoreLimits, name: str) -> None:
        original = self._backup.buckets[name]
        present = self._store.buckets.get(name)
        if not is_restorable(present, original):
            is_done = present is not None and is_copy_of(present, original)
            self._report(name, _DONE if is_done else _TAKEN, is_loss=not is_done)
        elif lacks_settings(await self._backup.read_settings(name, self.chosen[name])):
            self._report(name, _PARTIAL)
        elif not (self.is_whole or original.owner_id in self._store.description.owner_ids):
            self._report(name, _NO_ACCOUNT)
        else:
            self._unfinished.add(name)
            for side in (self._backup, self._store):
                side.act_as_owner(name, original)
            await read_run(
                self._run, self._backup, name, self.chosen[name], partial(self._fill, limits, name)
            )

    async def _fill(self, limits: StoreLimits, name: str, read_as: str) -> None:
        original = self._backup.buckets[name]

        chosen = self.chosen[name]
        run_ms = 0 if chosen is None else chosen.created_ms
        present = self._store.buckets.get(name)
        # What an earlier attempt has copied from another run is still in the backup, and so may be deleted.
        begins_anew = present is not None and is_from_other_run(present, run_ms)
        if present is not None and begins_anew and is_used(present):
            self._report(name, _OTHER_RUN)
            return

        async def prepare(bucket: BucketMigration) -> None:
            if bucket.is_new:
                bucket.provenance = restoring_provenance(original, run_ms)
            elif begins_anew:  # so that the next attempt deletes, too, whichever run it takes
                bucket.provenance = restoring_provenance(original, -1)
            await prepare_bucket(bucket)
            if original.dedup:
                await limits.change(SetBucketDedup(name, enabled=True))

        async def finish(bucket: BucketMigration) -> None:
            has_losses = report_losses(self._run, name, chosen)
            if bucket.is_new and self._run.is_dry_run:
                return
            if (has_losses or bucket.has_gaps or bucket.has_failed_keys) and not self.accepts_loss:
                self._report(name, _CLOSED)
                return
            await copy_access(bucket, self._backup, read_as, self._store)
            if not bucket.is_suspended:  # it reports if the bucket cannot be suspended
                await copy_versioning(bucket)
            await self._open(limits, name)

        source = ServerSource(self._backup.server, {name: read_as})
        run = attrs.evolve(self._run, source=source, deletes=begins_anew)
        await migrate_bucket(run, name, prepare, finish)

    async def _open(self, limits: StoreLimits, name: str) -> None:
        original = self._backup.buckets[name]
        then = await self._backup.read_settings(name, self.chosen[name])
        latest = await self._backup.read_settings(name)
        settings = narrow_to_both(then, latest)
        wanted = plan_restored_settings(original, settings, resumes_rules=not self.is_earlier)
        actual = await self._store.read_settings(name)
        if own := list_own_settings(actual, wanted):
            for subject in own:
                self._report(name, _OWN_SETTING, subject=subject)
            return
        if actual.lock.enabled and not wanted.lock.enabled:
            self._report(name, _LOCKED)
            wanted = replace(wanted, lock=actual.lock)
        for subject in list_changed_settings(then, latest):
            self._report(name, _CHANGED, is_loss=False, subject=subject)
        if self.is_earlier and wanted.lifecycle:
            self._report(name, _PAUSED, is_loss=False)
        if original.quota_bytes or original.quota_objects:
            await limits.keep_own_quotas(name)
            await limits.copy_bucket_quota(name)
        await limits.replace_settings(name, actual, wanted)
        self._unfinished.remove(name)


def is_restorable(present: BucketOutline | None, original: BucketOutline) -> bool:
    """Returns whether the store lacks a bucket, or has only what an unfinished restore of `original` has left."""
    if present is None:
        return True
    return state_of(present) is BucketState.RESTORING and is_copy_of(present, original)


def report_losses(run: Migration, bucket: str, chosen: SnapshotInfo | None) -> bool:
    """Reports if a run no longer has all that it has copied, and returns whether that is so."""
    has_losses = chosen is not None and chosen.has_losses
    if has_losses:
        run.report.add(Finding(is_loss=True, reason=_LOSSES, bucket=bucket))
    return has_losses


async def read_run(
    run: Migration,
    backup: StoreSide,
    bucket: str,
    chosen: SnapshotInfo | None,
    work: Callable[[str], Awaitable[None]],
) -> None:
    """Runs `work` with the name under which a run can be read. None is what the backup has now. Raises RemoteError."""
    if chosen is not None:
        backup.act_as_owner(chosen.readable_as, backup.buckets[bucket])
        await work(chosen.readable_as)
    elif run.is_dry_run:
        await work(bucket)
    else:
        await read_one_moment(backup, bucket, work)


async def plan_whole_restore(
    run: Migration,
    backup: StoreSide,
    store: StoreSide,
    as_of_ms: int | None,
    *,
    takes_now: bool = False,
    accepts_loss: bool = False,
) -> Restore:
    """Changes neither store. Raises ConfigError unless the store is new or half restored, or RemoteError."""
    progress = store.description.progress
    if progress is None:
        raise ConfigError(_TOO_OLD)
    if progress.restoring != _identify(backup) and not await _is_new(backup, store):
        raise ConfigError(_NOT_NEW)
    chosen = await _choose_runs(run.report, backup, as_of_ms, takes_now=takes_now)
    if as_of_ms is not None and not chosen:
        raise ConfigError(
            "nothing was changed, because the backup has no complete run by that time"
        )
    return Restore(
        run,
        backup,
        store,
        chosen,
        is_whole=True,
        is_earlier=as_of_ms is not None,
        accepts_loss=accepts_loss,
    )


def _identify(backup: StoreSide) -> str:
    progress = backup.description.progress
    return backup.description.recipient[:16].hex() if progress is None else progress.store_id


async def _is_new(backup: StoreSide, store: StoreSide) -> bool:
    return not (
        store.buckets or any(kind.present for kind in await compare_identities(backup, store))
    )


async def _choose_runs(
    report: MigrationReport, backup: StoreSide, as_of_ms: int | None, *, takes_now: bool
) -> dict[str, SnapshotInfo | None]:
    """Returns the buckets that the store had at that time, or has had last, each with its run."""
    chosen: dict[str, SnapshotInfo | None] = {}
    for name, bucket in backup.buckets.items():
        gone_ms = gone_since_ms(bucket)
        if not state_of(bucket).is_in_backup:
            continue
        runs = [] if takes_now else list_runs(await backup.list_snapshots(name))
        if gone_ms is not None and (as_of_ms is None or gone_ms <= as_of_ms):
            report.add(Finding(is_loss=False, reason=_GONE, bucket=name))
        elif as_of_ms is None:
            chosen[name] = find_default(name, runs)
        elif found := find_as_of(runs, as_of_ms):
            chosen[name] = found
        else:
            report.add(Finding(is_loss=bucket.created_ms <= as_of_ms, reason=_NO_RUN, bucket=name))
    return chosen
