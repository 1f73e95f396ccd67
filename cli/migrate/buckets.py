"""Migrates whole buckets: lists both sides in step, and hands each key to a pool of tasks."""

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import trio
from msgspec.structs import replace

from cli.migrate.context import BucketMigration, Migration
from cli.migrate.cross_check import MAX_DISORDER
from cli.migrate.identification import identify_source, save_provenance, was_copy_deleted
from cli.migrate.keys import list_copies, migrate_key
from cli.migrate.report import Finding
from cli.migrate.server import ServerSource
from cli.migrate.settings import copy_settings, prepare_migration
from cli.migrate.source import SourceListing
from cluster.base.supervision import run_together
from ext.remotes.listing import KeyListing, ListedKey, ListedVersion
from s3.remote import RemoteError

_Step = Callable[[BucketMigration], Awaitable[None]]
_Job = tuple[str, Sequence[ListedVersion], Sequence[ListedVersion]]  # key, originals, copies
_VERSIONS_AHEAD = 2000  # of both sides, so that the tasks have work while the next page is listed
_OTHER_SOURCE = (
    "The source does not seem to be the bucket that was copied here before, so --delete has changed nothing. If the "
    "source has lost its data, restore it from the target first. Once it has everything that should be kept, run the "
    "command a single time with --delete --accept-source."
)
_OF_BACKUP = (
    "This bucket is part of a backup, and was not copied, because it would lose its lifecycle rules, its ACLs and its "
    "quota. Use `storectl restore`."
)
_DELETED = (
    "This bucket was copied before, and its copy was then deleted from the target, so it was not copied again. To copy "
    "it again, run the command a single time with only this bucket's name and --accept-source. To leave it out, name "
    "the other buckets."
)
_MAY_BE_DELETED = (
    "The target lacks this bucket, and clients already use its other copies, so it may have been deleted on purpose. "
    "Name it to copy it."
)
_SURPLUS_BUCKET = (
    "Only the target has this bucket, and --delete leaves it alone. If it was deleted from the source, delete it from "
    "the target with its objects. Otherwise, restore it, or name the buckets to copy."
)


class _JobQueue:
    """The keys that wait for a task. It is bounded by their versions, because a key may have thousands."""

    def __init__(self) -> None:
        self._sender, self._receiver = trio.open_memory_channel[_Job](_VERSIONS_AHEAD)
        self._versions = 0
        self._has_space = trio.Event()

    async def send(self, job: _Job) -> None:
        """Adds a key once there is space. Only one task may call it."""
        while self._versions >= _VERSIONS_AHEAD:
            self._has_space = trio.Event()
            await self._has_space.wait()
        _, originals, copies = job
        self._versions += len(originals) + len(copies)
        await self._sender.send(job)

    def close(self) -> None:
        """Lets `work` return when all keys are done."""
        self._sender.close()

    async def work(self, bucket: BucketMigration) -> None:
        """Migrates one key after the other. Raises RemoteError if a server cannot be reached."""
        async for key, originals, copies in self._receiver:
            self._versions -= len(originals) + len(copies)
            self._has_space.set()
            await migrate_key(bucket, key, originals, copies)


async def migrate_bucket(
    run: Migration, name: str, prepare: _Step = prepare_migration, finish: _Step = copy_settings
) -> None:
    """Migrates a bucket, and reports what fails. Raises RemoteError if a server cannot be reached.

    `prepare` precedes its versions, and `finish` follows them.
    """
    bucket = BucketMigration(run=run, name=name)

    def report(finding: Finding) -> None:
        bucket.has_gaps |= finding.is_loss
        run.report.add(finding)

    try:
        originals = await run.source.listing(name, report)
        first = await originals.next()  # fails for a missing bucket, before anything is created
        is_accepted = await identify_source(bucket)
        if bucket.birth.is_backup and not run.is_whole_store:
            run.report.add(Finding(is_loss=True, reason=_OF_BACKUP, bucket=name))
        elif await was_copy_deleted(bucket):
            run.report.add(Finding(is_loss=True, reason=_DELETED, bucket=name))
        elif bucket.is_new and not run.creates_buckets:
            run.report.add(Finding(is_loss=True, reason=_MAY_BE_DELETED, bucket=name))
        elif is_accepted:
            await prepare(bucket)
            await save_provenance(bucket)
            await _migrate_keys(bucket, first, originals)
            if bucket.provenance is not None and not run.is_whole_store:
                copied_ms = max(bucket.newest_ms, bucket.provenance.copied_ms or 0)
                bucket.provenance = replace(bucket.provenance, copied_ms=copied_ms)
            await finish(bucket)
            await save_provenance(bucket)
        else:
            run.report.add(Finding(is_loss=True, reason=_OTHER_SOURCE, bucket=name))
    except RemoteError as error:
        if error.is_general:
            raise
        run.report.add(
            Finding(is_loss=True, reason=f"This bucket is incomplete. {error}", bucket=name)
        )
    run.report.counts.buckets += 1


async def report_surplus_buckets(run: Migration, originals: Sequence[str]) -> None:
    """Reports the buckets that only the target has. Raises RemoteError if it cannot be reached.

    They are not deleted, because they may be the target's own, or hidden from the key of the source.
    """
    try:
        copies = await ServerSource(run.target).bucket_names()
    except RemoteError as error:
        if error.is_general:
            raise
        reason = f"Buckets that were deleted from the source may be left in the target. {error}"
        run.report.add(Finding(is_loss=False, reason=reason, subject="the list of buckets"))
        return
    for name in sorted(set(copies).difference(originals)):
        run.report.add(Finding(is_loss=True, reason=_SURPLUS_BUCKET, bucket=name))


async def _migrate_keys(
    bucket: BucketMigration, first: ListedKey | None, originals: SourceListing
) -> None:
    """Migrates all keys in parallel. `first` has already been taken from the listing `originals`."""
    jobs = _JobQueue()

    async def list_keys() -> None:
        await _merge_listings(bucket, first, originals, jobs)
        jobs.close()

    workers = [partial(jobs.work, bucket)] * bucket.run.parallel
    await run_together(list_keys, *workers)


async def _merge_listings(
    bucket: BucketMigration,
    original: ListedKey | None,
    originals: SourceListing,
    jobs: _JobQueue,
) -> None:
    """Sends a job for each key that either side has.

    The target's listing is always ahead of the writes, so it does not show what this run has copied. Python orders
    strings by code point, which is the order of their UTF-8 bytes.
    """
    highest_key = ""
    copies = KeyListing(bucket.run.target, bucket.name, wants_digests=True)
    copy = None if bucket.is_new and bucket.run.is_dry_run else await copies.next()
    passed = OrderedDict[str, Sequence[ListedVersion]]()  # the source may list these keys late
    while original is not None or copy is not None:
        if copy is not None and (original is None or copy.key <= original.key):
            passed[copy.key] = copy.versions
            if len(passed) > MAX_DISORDER:
                key, key_copies = passed.popitem(last=False)
                await jobs.send((key, [], key_copies))
            copy = await copies.next()
            continue
        assert original is not None
        key_copies = passed.pop(original.key, [])
        if not key_copies and original.key <= highest_key:
            key_copies = await list_copies(bucket, original.key)
        highest_key = max(highest_key, original.key)
        if original.versions:
            bucket.newest_ms = max(bucket.newest_ms, original.versions[-1].mtime_ms)
        await jobs.send((original.key, original.versions, key_copies))
        original = await originals.next()
    for key, key_copies in passed.items():
        await jobs.send((key, [], key_copies))
