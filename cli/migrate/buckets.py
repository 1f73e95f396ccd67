"""Migrates whole buckets: lists both sides in step, and hands each key to a pool of tasks."""

from collections.abc import Sequence

import attrs
import trio

from cli.migrate.context import BucketMigration, Migration
from cli.migrate.keys import migrate_key
from cli.migrate.report import Finding
from cli.migrate.settings import copy_settings, prepare_bucket
from cli.migrate.source import MigrationSource, SourceListing
from cluster.base.supervision import run_together
from ext.remotes.listing import KeyListing, ListedKey, ListedVersion, list_key
from s3.remote import RemoteError

_Job = tuple[str, Sequence[ListedVersion], Sequence[ListedVersion]]  # key, originals, copies
_KEYS_AHEAD = 1000  # so that the tasks have work while the next page is listed


async def migrate_bucket(run: Migration, name: str) -> None:
    """Migrates a bucket, and reports what fails. Raises RemoteError if a server cannot be reached."""
    bucket = BucketMigration(run=run, name=name)

    def report(finding: Finding) -> None:
        bucket.has_gaps |= finding.is_loss
        run.report.add(finding)

    try:
        originals = await run.source.listing(name, report)
        first = await originals.next()  # fails for a missing bucket, before anything is created
        await prepare_bucket(bucket)
        await _migrate_keys(bucket, first, originals)
        await copy_settings(attrs.evolve(run, deletes=False) if bucket.has_gaps else run, name)
    except RemoteError as error:
        if not error.status:
            raise
        run.report.add(
            Finding(is_loss=True, reason=f"This bucket is incomplete. {error}", bucket=name)
        )
    run.report.counts.buckets += 1


async def _migrate_keys(
    bucket: BucketMigration, first: ListedKey | None, originals: SourceListing
) -> None:
    jobs, pending = trio.open_memory_channel[_Job](_KEYS_AHEAD)

    async def work() -> None:
        async for job in pending:
            await migrate_key(bucket, *job)

    async def list_keys() -> None:
        async with jobs:
            await _merge_listings(bucket, first, originals, jobs)

    await run_together(list_keys, *[work] * bucket.run.parallel)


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
    run, highest = bucket.run, ""
    copies = KeyListing(run.target, bucket.name)
    try:
        copy = await copies.next()
    except RemoteError as error:
        if not (run.is_dry_run and error.code == "NoSuchBucket"):
            raise
        copy = None
    while original is not None or copy is not None:
        if copy is not None and (original is None or copy.key < original.key):
            await jobs.send((copy.key, [], copy.versions))
            copy = await copies.next()
            continue
        assert original is not None
        found: Sequence[ListedVersion] = []
        if copy is not None and copy.key == original.key:
            found, copy = copy.versions, await copies.next()
        elif original.key < highest:  # servers that keep objects as files may list out of order
            found = await list_key(run.target, bucket.name, original.key)
        highest = max(highest, original.key)
        await jobs.send((original.key, original.versions, found))
        original = await originals.next()


async def count_keys(source: MigrationSource, name: str) -> int:
    """Returns the number of keys in a bucket, including deleted ones that have versions. Raises RemoteError."""
    listing, count = await source.listing(name, lambda _: None), 0
    while await listing.next() is not None:
        count += 1
    return count
