"""Migrates whole buckets: lists both sides in step, and hands each key to a pool of tasks."""

from collections import OrderedDict
from collections.abc import Sequence

import trio

from cli.migrate.context import BucketMigration, Migration
from cli.migrate.cross_check import MAX_DISORDER
from cli.migrate.identification import identify_source, save_provenance
from cli.migrate.keys import list_copies, migrate_key
from cli.migrate.report import Finding
from cli.migrate.server import ServerSource
from cli.migrate.settings import copy_settings, prepare_bucket
from cli.migrate.source import MigrationSource, SourceListing
from cluster.base.supervision import run_together
from ext.remotes.listing import KeyListing, ListedKey, ListedVersion
from s3.remote import RemoteError

_Job = tuple[str, Sequence[ListedVersion], Sequence[ListedVersion]]  # key, originals, copies
_KEYS_AHEAD = 1000  # so that the tasks have work while the next page is listed
_OTHER_SOURCE = (
    "The source does not seem to be the bucket that was copied here before, so --delete has changed nothing. If the "
    "source has lost its data, restore it from the target first. Once it has everything that should be kept, run the "
    "command a single time with --delete --accept-source."
)
_SURPLUS_BUCKET = (
    "Only the target has this bucket, and --delete leaves it alone. If it was deleted from the source, delete it from "
    "the target with its objects. Otherwise, name the buckets to copy."
)


async def migrate_bucket(run: Migration, name: str) -> None:
    """Migrates a bucket, and reports what fails. Raises RemoteError if a server cannot be reached."""
    bucket = BucketMigration(run=run, name=name)

    def report(finding: Finding) -> None:
        bucket.has_gaps |= finding.is_loss
        run.report.add(finding)

    try:
        originals = await run.source.listing(name, report)
        first = await originals.next()  # fails for a missing bucket, before anything is created
        if await identify_source(bucket):
            await prepare_bucket(bucket)
            await save_provenance(bucket)
            await _migrate_keys(bucket, first, originals)
            await copy_settings(bucket)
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
    jobs, pending = trio.open_memory_channel[_Job](_KEYS_AHEAD)

    async def work() -> None:
        async for job in pending:
            await migrate_key(bucket, *job)

    async def list_keys() -> None:
        async with jobs:
            await _merge_listings(bucket, first, originals, jobs)

    workers = [work] * bucket.run.parallel
    await run_together(list_keys, *workers)


async def _merge_listings(
    bucket: BucketMigration,
    original: ListedKey | None,
    originals: SourceListing,
    jobs: trio.MemorySendChannel[_Job],
) -> None:
    """Sends a job for each key that either side has.

    The target's listing is always ahead of the writes, so it does not show what this run has copied. Python orders
    strings by code point, which is the order of their UTF-8 bytes.
    """
    highest_key = ""
    copies = KeyListing(bucket.run.target, bucket.name)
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
        await jobs.send((original.key, original.versions, key_copies))
        original = await originals.next()
    for key, key_copies in passed.items():
        await jobs.send((key, [], key_copies))


async def count_keys(source: MigrationSource, name: str) -> int:
    """Returns the number of keys in a bucket, including deleted ones that have versions. Raises RemoteError."""
    listing = await source.listing(name, lambda _: None)
    count = 0
    while await listing.next() is not None:
        count += 1
    return count
