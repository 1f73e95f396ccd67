"""Restores objects into a bucket that is in use. It writes each on top of what its key has, and deletes nothing."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

import attrs
import trio
from msgspec.structs import replace

from cli.migrate.context import BucketMigration
from cli.migrate.copying import VersionCopy
from cluster.base.supervision import run_together
from cluster.objects.model import NULL
from ext.remotes.attributes import read_attributes
from ext.remotes.listing import KeyListing, ListedKey, ListedVersion, list_key
from s3.objects.imports import IMPORTED_TIME
from s3.objects.lock import date_text
from s3.remote import RemoteError, RemoteS3, with_retries

_WRITTEN = "A client has written this key since the plan was made, so it stays as it is."
_PRIVATE = "This object had an ACL or another owner. The restored one is private, and belongs to the bucket's account."


class RestoredKeys(NamedTuple):
    """The keys with a `prefix`, or with `is_one_key` the one that equals it."""

    prefix: str = ""
    is_one_key: bool = False
    only_missing: bool = False  # a key that has an object keeps it


class Addition(NamedTuple):
    """A key whose object in the store is missing, or differs from the `original` in the backup."""

    key: str
    original: ListedVersion
    present: list[ListedVersion]  # the versions that the store has, oldest first

    @property
    def current(self) -> ListedVersion | None:
        """The object that the restore covers, if there is one."""
        return self.present[-1] if self.present and not self.present[-1].is_marker else None

    def destroys(self, versioning: str) -> bool:
        """Returns whether the write replaces a version in a bucket with this status of versioning."""
        has_null = any(
            held.version_id in {NULL, ""} and not held.is_marker for held in self.present
        )
        return has_null and versioning != "Enabled"


@attrs.define
class Comparison:
    """Compares the objects of `read_as` in a backup with those of `present_as` in a store, which may be None.

    `equal` counts the objects that the last `visit` has passed over.
    """

    _backup: RemoteS3
    _read_as: str
    _store: RemoteS3
    _present_as: str | None
    _selection: RestoredKeys
    equal: int = attrs.field(init=False, default=0)

    async def visit(self, take: Callable[[Addition], Awaitable[None]]) -> None:
        """Calls `take` for each key that differs, in order. Raises RemoteError."""
        self.equal = 0
        prefix, is_one_key, _ = self._selection
        originals = KeyListing(self._backup, self._read_as, prefix, wants_digests=True)
        copies = KeyListing(self._store, self._present_as or "", prefix, wants_digests=True)
        copy = None if self._present_as is None else await copies.next()
        while (listed := await originals.next()) and not (is_one_key and listed.key != prefix):
            while copy is not None and copy.key < listed.key:
                copy = await copies.next()
            if not listed.versions[-1].is_marker:
                await self._compare(listed, copy, take)

    async def _compare(
        self, listed: ListedKey, copy: ListedKey | None, take: Callable[[Addition], Awaitable[None]]
    ) -> None:
        present = copy.versions if copy is not None and copy.key == listed.key else []
        addition = Addition(listed.key, listed.versions[-1], present)
        if await with_retries(partial(self._stays, addition)):
            self.equal += 1
        else:
            await take(addition)

    async def _stays(self, addition: Addition) -> bool:
        key, original, _ = addition
        current = addition.current
        if current is None:
            return False
        if self._selection.only_missing:
            return True
        if (current.etag, current.size) != (original.etag, original.size):
            return False
        if current.has_grants and not original.has_grants:
            return False
        if current.has_attributes_of(original):
            return True
        assert self._present_as is not None
        # The digests also differ by locks, which are not restored.
        wanted = await read_attributes(self._backup, self._read_as, key, original)
        actual = await read_attributes(self._store, self._present_as, key, current)
        return (wanted.metadata, wanted.tags) == (actual.metadata, actual.tags)


async def add_all(
    bucket: BucketMigration, comparison: Comparison, refusal: Callable[[Addition], str]
) -> None:
    """Writes the objects that differ, except those with a `refusal`. Raises RemoteError if a server is down."""
    sender, receiver = trio.open_memory_channel[Addition](bucket.run.parallel)

    async def compare() -> None:
        with sender:
            await comparison.visit(sender.send)

    async def work() -> None:
        async for addition in receiver:
            if reason := refusal(addition):
                bucket.report(reason, addition.key)
            else:
                await _add(bucket, addition)

    await run_together(compare, *[work] * bucket.run.parallel)
    bucket.run.report.counts.present_versions += comparison.equal


async def _add(bucket: BucketMigration, addition: Addition) -> None:
    """The write is conditional, so that it replaces only what the snapshot before the restore has."""
    run = bucket.run
    key, original, _ = addition
    current = addition.current
    conditions = {"if-none-match": "*"} if current is None else {"if-match": f'"{current.etag}"'}
    # With its old date, a lifecycle rule could expire it at once, and tools that synchronize would miss it.
    dated = {IMPORTED_TIME: date_text(int(1000 * run.target.now()))}
    content = run.source.original(bucket.name, key, original)
    version = replace(original, tags_changed_ms=0)
    try:
        await with_retries(VersionCopy(bucket, key, version, content, conditions, dated).run)
    except RemoteError as error:
        if error.is_general:
            raise
        is_conflict = error.server == run.target.url and error.code in {
            "PreconditionFailed",
            "NoSuchKey",
        }
        if not (is_conflict and await _has_arrived(bucket, addition)):
            bucket.report(_WRITTEN if is_conflict else f"This key was not restored. {error}", key)
            return
    run.report.counts.copied_versions += 1
    if original.has_grants:
        bucket.report(_PRIVATE, key)


async def _has_arrived(bucket: BucketMigration, addition: Addition) -> bool:
    """Returns whether the key has the wanted data, as after a write whose response was lost."""
    versions = await list_key(bucket.run.target, bucket.name, addition.key)
    return bool(versions) and versions[-1].etag == addition.original.etag
