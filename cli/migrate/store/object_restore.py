"""Plans the restore of objects into a bucket that is in use, and keeps what it replaces in a snapshot."""

from collections import Counter
from functools import partial
from typing import TextIO

import attrs

from cli.migrate.context import BucketMigration, Migration
from cli.migrate.report import Finding
from cli.migrate.server import ServerSource
from cli.migrate.store.additions import Addition, Comparison, RestoredKeys, add_all
from cli.migrate.store.client import StoreSide
from cli.migrate.store.moments import hold_during, release, take_moment
from cli.migrate.store.restore import read_run, report_losses
from cli.migrate.store.runs import describe_run
from cli.migrate.store.states import BucketState, is_copy_of, state_of
from cli.output.console import paragraph, print_warning
from cli.output.text import format_size, plural, print_line
from cluster.admin.api.backup import ExtendSnapshot
from cluster.admin.api.snapshots import SnapshotInfo
from cluster.base.errors import ConfigError
from cluster.base.ids import principal_name
from s3.objects.lock import LockDefaults
from s3.protocol.names import is_bucket_name
from s3.remote import RemoteRequest, with_retries

_SHOWN_KEYS = 20
_KEPT_SECONDS = 7 * 86_400
_MAY_BE_LOST = (
    "This object stays as it is, because the run has lost versions, and may show an older one in its place. To compare "
    "the two, add --into."
)


@attrs.frozen(kw_only=True)
class RestoreOptions:
    """The options of the command, which its help explains."""

    bucket: str | None
    into: str | None
    selection: RestoredKeys
    as_of_ms: int | None
    run_name: str | None
    accepts_loss: bool
    findings: TextIO | None
    parallel: int
    is_dry_run: bool
    yes: bool
    as_json: bool


@attrs.define
class ObjectRestore:
    """The restore of objects from the bucket `name` into one that is in use, or that only gets these objects."""

    _run: Migration
    _backup: StoreSide
    _store: StoreSide
    _name: str
    _chosen: SnapshotInfo | None
    _options: RestoreOptions
    # The store's bucket as the plan has seen it, or why no snapshot of it was taken.
    _before: SnapshotInfo | str = attrs.field(init=False, default="")
    _versioning: str = attrs.field(init=False, default="")
    _lock: LockDefaults = attrs.field(init=False, factory=LockDefaults)
    _planned: Counter[str] = attrs.field(init=False, factory=Counter)
    _planned_bytes: int = attrs.field(init=False, default=0)

    @property
    def names(self) -> list[str]:
        """No bucket, because only a part of one is copied."""
        return []

    @property
    def is_idle(self) -> bool:
        """Whether the plan has found nothing to do."""
        return not self._planned

    @property
    def _into(self) -> str:
        return self._options.into or self._name

    @property
    def _is_kept(self) -> bool:
        """Whether the snapshot of the plan outlasts the command."""
        return bool(self._planned["replace"]) or self._versioning == "Suspended"

    def _compare(self, read_as: str) -> Comparison:
        present_as = self._into if self._into in self._store.buckets else None
        if not isinstance(self._before, str):
            present_as = self._before.readable_as
        selection = self._options.selection
        return Comparison(self._backup.server, read_as, self._store.server, present_as, selection)

    async def plan(self) -> None:
        """Takes the snapshot with which the backup is compared, and prints the plan. Raises ConfigError."""
        original = self._backup.buckets[self._name]
        self._backup.act_as_owner(self._name, original)
        if self._into in self._store.buckets:
            await self._examine_bucket()
        elif not is_bucket_name(self._into):
            raise ConfigError(f"{self._into!r} cannot be the name of a bucket")
        elif original.owner_id in self._store.description.owner_ids:
            self._store.act_as_owner(self._into, original)
        new = "" if self._into in self._store.buckets else "the new "
        paragraph(f"Restore into {new}bucket {self._into}, from {describe_run(self._chosen)}:")
        try:
            await read_run(self._run, self._backup, self._name, self._chosen, self._print_keys)
        except BaseException:
            await self.abandon()  # noqa: ASYNC102 - it shields itself
            raise

    async def _examine_bucket(self) -> None:
        present = self._store.buckets[self._into]
        if state_of(present) is not BucketState.OWN:
            raise ConfigError(
                f"the restore of bucket {self._into} has not ended: repeat that first"
            )
        original = self._backup.buckets[self._name]
        is_same = is_copy_of(original, present) or is_copy_of(present, original)
        if self._options.into is None and not is_same:
            raise ConfigError(
                f"nothing was changed, because bucket {self._name} was created anew, and may lack the policy and the "
                "other settings of the old one. Delete it and repeat the command to get those and all versions back, "
                f"or add `--into {self._name}` to get only the current objects"
            )
        if present.owner_id != original.owner_id:
            owner = f"bucket {self._into} belongs to another account, {principal_name(present.owner_id)}"
            if self._options.into is None:
                raise ConfigError(f"{owner}. Name the bucket to restore into with --into")
            print_warning(f"The {owner}, which gets these objects.")
        self._store.act_as_owner(self._into, present)
        settings = await self._store.read_settings(self._into)
        if any(rule.enabled and rule.expires_versions for rule in settings.lifecycle):
            print_warning("The bucket has lifecycle rules, which also expire the restored objects.")
        self._lock = settings.lock
        if self._lock.mode:
            period = f"{self._lock.years}-year" if self._lock.years else f"{self._lock.days}-day"
            print_warning(
                f"The restored objects get the bucket's {period} {self._lock.mode} retention."
            )
        versioning = await ServerSource(self._store.server).setting(self._into, "versioning")
        self._versioning = (versioning and versioning.get("Status")) or ""
        if not self._run.is_dry_run:
            self._before = await take_moment(self._store, self._into, "before-restore")

    async def _print_keys(self, read_as: str) -> None:
        async def note(addition: Addition) -> None:
            verb = "add" if addition.current is None else "replace"
            if self._run.is_dry_run or self._planned.total() < _SHOWN_KEYS:
                print_line(f"  {verb:8}{addition.key}")
            self._planned[verb] += 1
            self._planned_bytes += addition.original.size

        comparison = self._compare(read_as)
        await comparison.visit(note)
        if not (self._planned or comparison.equal):
            raise ConfigError(
                "nothing was changed, because the backup has no such object there. Check the name, or choose "
                "another run with --as-of"
            )
        if not self._run.is_dry_run and self._planned.total() > _SHOWN_KEYS:
            print_line("  and more, which --dry-run lists")
        paragraph(
            f"{plural(self._planned['add'], 'object')} to add and {self._planned['replace']:,} to replace, with "
            f"{format_size(self._planned_bytes)}; {comparison.equal:,} stay as they are. Nothing is deleted."
        )
        if self._run.is_dry_run:
            counts = self._run.report.counts
            counts.copied_versions = self._planned.total()
            counts.copied_bytes = self._planned_bytes
            counts.present_versions = comparison.equal

    async def abandon(self) -> None:
        """Removes the snapshot of the plan."""
        if not isinstance(self._before, str):
            await release(self._store, self._before)

    async def run(self) -> None:
        """Carries the plan out, and reports what fails. Raises RemoteError."""
        self._run.report.counts.buckets = 1
        report_losses(self._run, self._name, self._chosen)
        if self._run.is_dry_run:
            return
        if self._into not in self._store.buckets:
            await with_retries(partial(self._store.server.call, RemoteRequest("PUT", self._into)))
        add = partial(read_run, self._run, self._backup, self._name, self._chosen, self._add)
        before = self._before
        if isinstance(before, str):
            await add()
        elif self._is_kept:
            await self._store.call(ExtendSnapshot(self._into, before.name, _KEPT_SECONDS))
            reason = f"What was replaced stays for seven days in the snapshot {before.name}, s3://{before.readable_as}."
            self._run.report.add(Finding(is_loss=False, reason=reason, bucket=self._into))
            await add()
        else:
            try:
                await hold_during(self._store, before, add)
            finally:
                await self.abandon()  # noqa: ASYNC102 - it shields itself

    async def _add(self, read_as: str) -> None:
        source = ServerSource(self._backup.server, {self._into: read_as})
        run = attrs.evolve(self._run, source=source)
        bucket = BucketMigration(run=run, name=self._into, new_locks=self._lock)
        await add_all(bucket, self._compare(read_as), self._refuse)

    def _refuse(self, addition: Addition) -> str:
        """Returns why a write must not be made, or ""."""
        if self._may_have_lost(addition):
            return _MAY_BE_LOST
        if not addition.destroys(self._versioning):
            return ""
        if isinstance(self._before, str):
            cause = f"No snapshot can keep what this key has now, because {self._before}"
            return f"{cause}. Restore it with --into."
        if not self._is_kept:
            return "The backup has changed since the plan was made, so this key stays. Repeat the command."
        return ""

    def _may_have_lost(self, addition: Addition) -> bool:
        """Returns whether the store's object is older than a run that has lost versions, and shows another one."""
        run = self._chosen
        current = addition.current
        if run is None or current is None:
            return False
        return run.has_losses and current.mtime_ms <= run.created_ms
