"""One run of a backup: the identities first, then each bucket as its owner, then the quotas, and the old runs last."""

from contextlib import suppress

import attrs
import trio

from cli.migrate.context import Migration
from cli.migrate.report import Finding
from cli.migrate.store.bucket_backup import NO_PAST, BucketBackup
from cli.migrate.store.client import StoreSide
from cli.migrate.store.findings import report_connections, reporting
from cli.migrate.store.identities import compare_identities, copy_identities
from cli.migrate.store.limits import StoreLimits
from cli.migrate.store.moments import CANNOT_TAKE, repeat_during
from cli.migrate.store.runs import Retention, list_outdated
from cli.migrate.store.settings import with_provenance
from cli.migrate.store.states import (
    gone_provenance,
    gone_since_ms,
    judge_backup,
    state_of,
)
from cluster.admin.api import backup as api
from cluster.admin.api.healing import GetRepairStatus
from cluster.admin.api.snapshots import RemoveSnapshot, SnapshotInfo
from cluster.base.errors import ConfigError
from s3.remote import RemoteError

_WATCH_SECONDS = 2.0
_HANDOVER_SECONDS = 3 * _WATCH_SECONDS  # in which an earlier run notices this one, and stops
_ACCEPT = "Once SOURCE has everything that should be kept, run the command a single time with --accept-source"
_OTHER_STORE = (
    "nothing was changed, because TARGET has data or identities of its own, and is not a copy of SOURCE. Check the "
    f"order of the two. If SOURCE has lost its data, use `storectl restore` first. {_ACCEPT}"
)
_ROLLED_BACK = (
    "nothing was changed, because SOURCE knows nothing of the last run of this backup. It was formed anew, or restored "
    f"from an older copy of its files. Fetch what it lacks with `storectl restore`, and revoke again what you have "
    f"revoked since. {_ACCEPT}"
)
_HALF_RESTORED = (
    "nothing was changed, because the restore of SOURCE has not ended. Repeat `storectl restore`"
)
_OVERTAKEN = "this run has stopped, because another run of the same backup has begun"
_TOKENS = (
    "Admin tokens work only in the store that has issued them. Create new ones after a restore."
)
_GONE = (
    "The source no longer has this bucket. The backup keeps it with its runs, and `storectl restore` brings it back. "
    "To free its space, remove its snapshots and then the bucket in the backup."
)
_OWN = "Only the target has this bucket, which is no part of the backup. Delete it there, or move it to the source."
_DAMAGED = (
    "The backup cannot read its copy. Run `storectl heal status` there. Bring its drives back, or give the copy up, "
    "and the next run copies it again."
)


@attrs.frozen
class StoreBackup:
    """Make it with `plan_backup`."""

    _run: Migration
    _source: StoreSide
    _target: StoreSide
    _limits: StoreLimits
    _retention: Retention
    _skips_connections: bool
    _outdated: list[SnapshotInfo] = attrs.field(init=False, factory=list)

    @property
    def names(self) -> list[str]:
        """The buckets to copy."""
        return list(self._source.buckets)

    @property
    def _number(self) -> int:
        """That of this run, or 0 if the target cannot keep runs."""
        progress = self._target.description.progress
        return 0 if progress is None else progress.begun + 1

    async def run(self) -> None:
        """Copies everything, and reports what fails. Raises RemoteError, or ConfigError if another run begins."""
        progress = self._target.description.progress
        if self._run.is_dry_run or progress is None:
            await self._copy()
            return
        await self._note(has_ended=False)
        if progress.is_running:
            await trio.sleep(_HANDOVER_SECONDS)
        await repeat_during(self._copy, self._require_turn, _WATCH_SECONDS)
        await self._require_turn()
        await self._note(has_ended=True)
        if self._run.report.is_complete:
            await self._remove_outdated_runs()

    async def _note(self, *, has_ended: bool) -> None:
        """Records the run in the source first, so that a source which lacks a recorded run was rolled back."""
        progress = self._target.description.progress
        assert progress is not None
        is_noted = self._source.description.progress is not None
        is_complete = has_ended and self._run.report.is_complete
        if is_noted:
            await self._source.call(api.NoteServedRun(progress.store_id, self._number, is_complete))
        await self._target.call(api.NoteHeldRun(self._number, is_noted, has_ended, is_complete))

    async def _require_turn(self) -> None:
        """Ends this run once a later one has begun, which must not find old versions written over its own."""
        with suppress(RemoteError):  # the copying meets the same error
            progress = await self._target.call(api.GetBackupProgress())
            if progress is not None and progress.begun != self._number:
                raise ConfigError(_OVERTAKEN)

    async def _copy(self) -> None:
        run = self._run
        description = self._source.description
        report_connections(run, "", description.connections, is_loss=not self._skips_connections)
        if description.tokens:
            run.report.add(Finding(is_loss=False, reason=_TOKENS, subject="admin tokens"))
        async with reporting(run, "quotas"):
            await self._limits.remove_surplus_quotas()
        await copy_identities(run, self._source, self._target)
        async with reporting(run, "encryption keys"):
            await self._limits.copy_encryption_keys()
        copied = await self._copy_buckets()
        async with reporting(run, "quotas"):
            await self._limits.copy_quotas(copied)
        for name in sorted(self._target.buckets.keys() - self._source.buckets.keys()):
            async with reporting(run, f"settings of {name}"):
                await self._note_gone(self._target.buckets[name])
        if self._number:
            async with reporting(run, "checks of the backup's own data"):
                await self._report_damage()

    async def _copy_buckets(self) -> set[str]:
        """Returns the names of those that were accepted."""
        refusal = "" if self._number else f"{NO_PAST} {CANNOT_TAKE}."
        run = attrs.evolve(self._run, lift_quotas=self._limits.lift_quotas, no_destruction=refusal)
        sides = self._source, self._target
        copied = set()
        for name, original in self._source.buckets.items():
            for side in sides:
                side.act_as_owner(name, original)
            bucket = BucketBackup(
                run, *sides, self._limits, name, self._number, self._skips_connections
            )
            await bucket.copy()
            if bucket.is_accepted:
                copied.add(name)
            self._outdated.extend(list_outdated(bucket.runs, self._retention))
        return copied

    async def _note_gone(self, copy: api.BucketOutline) -> None:
        """Fails only the first run after the deletion of a bucket, so that somebody is told of it."""
        name = copy.bucket
        if not state_of(copy).is_in_backup:
            self._run.report.add(Finding(is_loss=True, reason=_OWN, bucket=name))
            return
        is_news = gone_since_ms(copy) is None
        self._run.report.add(Finding(is_loss=is_news, reason=_GONE, bucket=name))
        if is_news:
            actual = await self._target.read_settings(name)
            provenance = gone_provenance(copy, int(1000 * self._target.server.now()))
            await self._limits.replace_settings(name, actual, with_provenance(actual, provenance))

    async def _report_damage(self) -> None:
        repairs = await self._target.call(GetRepairStatus())
        damaged = [(lost.bucket, lost.key) for lost in repairs.lost]
        damaged += [(lost.bucket, lost.start) for lost in repairs.lost_keys]
        for bucket, key in damaged:
            self._run.report.add(Finding(is_loss=True, reason=_DAMAGED, bucket=bucket, key=key))

    async def _remove_outdated_runs(self) -> None:
        for outdated in self._outdated:
            async with reporting(self._run, f"old runs of {outdated.bucket}"):
                await self._target.call(RemoveSnapshot(outdated.bucket, outdated.name))


async def plan_backup(
    run: Migration,
    source: StoreSide,
    target: StoreSide,
    retention: Retention,
    *,
    skips_connections: bool,
) -> StoreBackup:
    """Changes neither store. Raises ConfigError if the target must not follow this source, or RemoteError."""
    if source.description.progress is not None and source.description.progress.restoring:
        raise ConfigError(_HALF_RESTORED)
    if not run.accepts_source:
        if not await _is_copy(source, target):
            raise ConfigError(_OTHER_STORE)
        if _is_rolled_back(source.description.progress, target.description.progress):
            raise ConfigError(_ROLLED_BACK)
    limits = StoreLimits(run, source, target)
    return StoreBackup(run, source, target, limits, retention, skips_connections)


async def _is_copy(source: StoreSide, target: StoreSide) -> bool:
    """Without buckets that tell, the target must have no identities, or some from an earlier run."""
    ours = source.description.progress
    theirs = target.description.progress
    if ours is not None and theirs is not None and theirs.store_id in ours.served:
        return True
    is_copy = judge_backup(source.buckets, target.buckets)
    if is_copy is not None:
        return is_copy
    compared = await compare_identities(source, target)
    return any(kind.shared for kind in compared) or not any(kind.present for kind in compared)


def _is_rolled_back(source: api.BackupProgress | None, target: api.BackupProgress | None) -> bool:
    if target is None:
        return False
    served = 0 if source is None else source.served.get(target.store_id, 0)
    return served < target.noted


def is_backup(store: StoreSide) -> bool:
    """Returns whether a store holds a backup, so that copying it is a restore."""
    progress = store.description.progress
    has_runs = progress is not None and progress.begun > 0
    return has_runs or any(state_of(bucket).is_in_backup for bucket in store.buckets.values())
