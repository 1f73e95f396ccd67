"""Finds the state to which a rewind returns keys: that of a time, of a snapshot, or before another rewind."""

import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NamedTuple, Protocol

import attrs

from cluster.admin.api.base import AdminError
from cluster.admin.api.rewind import DeletedVersions, GetDeletedVersions
from cluster.base.errors import NotFoundError
from cluster.base.supervision import run_for_each
from cluster.objects.model import Bucket, Objects, Version, VersionPosition
from ext.rewind.changes import ChangePage, KeyChange, is_written_after, looks_alike, object_of
from ext.rewind.dates import utc_text
from ext.rewind.timeline import DELETED_BY_ID, KeyTimeline, PointInTime

_PAGE_VERSIONS = 1000
_READS_AT_ONCE = 16
_LATER_TAGS = "its tags were replaced after that time, and the former ones are not kept"
_DAMAGED = "its metadata is damaged: see `storectl heal status`"
_WRITTEN_SINCE = "a client has written it since the rewind"

type Admit = Callable[[], Awaitable[None]]
type FindDeleted = Callable[[GetDeletedVersions], Awaitable[DeletedVersions]]


class RewindTarget(Protocol):
    """The state to which the keys with some prefix are returned."""

    async def read_page(self, after: str) -> ChangePage:
        """Returns the keys that follow `after`. Raises AdminError or ClusterError."""
        ...


@attrs.frozen
class TimeTarget:
    """The state that the versions of `point.bucket` show for an earlier time.

    Without `find_deleted`, it does not ask whether that state can be known.
    """

    objects: Objects
    point: PointInTime
    prefix: str
    find_deleted: FindDeleted | None

    async def read_page(self, after: str) -> ChangePage:
        """See RewindTarget. It asks for deletions after the listing, so that none that the listing shows is missed."""
        bucket = self.point.bucket
        listed = await _list_keys(self.objects, self.point, self.prefix, after)
        deleted = DeletedVersions({})
        if self.find_deleted is not None:
            if not after:
                self._require_history(listed)
            since_ms = self.point.to_ms
            deleted = await self.find_deleted(
                GetDeletedVersions(bucket.name, since_ms, bucket.created_ms, self.prefix, after)
            )
        orders = {key.encode(): order for key, order in deleted.orders.items()}
        last = _earlier(listed.last, None if deleted.last is None else deleted.last.encode())
        changes = []
        for timeline in listed.timelines:
            timeline.deleted_order = orders.pop(timeline.key, b"")
            if last is None or timeline.key <= last:
                changes.append(
                    KeyChange(
                        key=timeline.key,
                        head=timeline.head,
                        wanted=object_of(timeline.earlier),
                        source=bucket,
                        doubt=timeline.find_doubt(),
                        shortfall=_LATER_TAGS if timeline.has_later_tags else "",
                    )
                )
        problems = dict.fromkeys(orders, DELETED_BY_ID) | dict.fromkeys(listed.damaged, _DAMAGED)
        return ChangePage(changes, problems, last, deleted.gaps)

    def _require_history(self, first: _Listed) -> None:
        """Refuses a time before the bucket's creation, unless its first versions show that it was migrated."""
        bucket = self.point.bucket
        if self.point.precedes_bucket and not first.has_imported:
            created = utc_text(bucket.created_ms)
            raise AdminError(
                409, f"bucket {bucket.name} has existed only since {created}. Choose a later time"
            )


@attrs.frozen
class SnapshotTarget:
    """The objects of `snapshot`, compared with those of `present`."""

    objects: Objects
    present: Bucket
    snapshot: Bucket
    prefix: str

    async def read_page(self, after: str) -> ChangePage:
        """See RewindTarget."""
        now = await _list_keys(self.objects, _end_of_time(self.present), self.prefix, after)
        then = await _list_keys(self.objects, _end_of_time(self.snapshot), self.prefix, after)
        last = _earlier(now.last, then.last)
        heads = {timeline.key: timeline.head for timeline in now.timelines}
        wanted = {timeline.key: object_of(timeline.head) for timeline in then.timelines}
        problems = dict.fromkeys([*now.damaged, *then.damaged], _DAMAGED)
        changes = [
            KeyChange(key=key, head=heads.get(key), wanted=wanted.get(key), source=self.snapshot)
            for key in sorted((heads.keys() | wanted.keys()) - problems.keys())
            if last is None or key <= last
        ]
        return ChangePage(changes, problems, last)


@attrs.frozen
class UndoTarget:
    """The state before a rewind, of only those keys that it has changed.

    Nobody has listed these keys. They are the ones that differed from the rewind's target in the snapshot `before`, and
    that are like that target now. `rewind` compares the snapshot with that target. `admit_before` raises AdminError
    unless the caller may list the snapshot, which it must to learn of a key that the bucket has lost entirely.
    """

    objects: Objects
    present: Bucket
    before: Bucket
    rewind: RewindTarget
    admit_before: Admit
    planned: int  # the rewind has left the keys alone that were written after this hybrid time

    async def read_page(self, after: str) -> ChangePage:
        """See RewindTarget."""
        page = await self.rewind.read_page(after)
        undone: dict[bytes, KeyChange] = {}

        async def undo(change: KeyChange) -> None:
            undone[change.key] = await self._reverse(change)

        differing = [
            change
            for change in page.changes
            if change.differs and not (change.head and is_written_after(change.head, self.planned))
        ]
        await run_for_each(differing, undo, _READS_AT_ONCE)
        changes = [undone[key] for key in sorted(undone)]
        for change in changes:
            if change.wanted is not None and change.head is None and await self._is_lost(change):
                await self.admit_before()
                break
        return ChangePage(changes, page.problems, page.last)

    async def _is_lost(self, change: KeyChange) -> bool:
        """Returns whether no listing of the bucket's versions shows a key."""
        if change.source is self.present:
            return False
        listing = await self.objects.list_versions(
            self.present,
            prefix=change.key,
            delimiter=b"",
            start=VersionPosition(b""),
            limit=1,
            skips_corrupt=True,
        )
        return all(entry.key != change.key for entry in listing.entries)

    async def _reverse(self, change: KeyChange) -> KeyChange:
        former = object_of(change.head)
        current = await find_current(self.objects, self.present, change.key)
        is_as_rewound = looks_alike(self.present, current, change.wanted)
        is_written = not (is_as_rewound or looks_alike(self.present, current, former))
        # The permission for snapshots is needed only for a version that the bucket has lost.
        version_id = None if former is None else former.version_id
        has_version = version_id and await find_current(
            self.objects, self.present, change.key, version_id
        )
        return KeyChange(
            key=change.key,
            head=current,
            wanted=former,
            source=self.present if has_version else self.before,
            doubt=_WRITTEN_SINCE if is_written else "",
        )


@attrs.frozen
class SelectedKeys:
    """Some keys of another target. See RewindBucket for `only_adds`."""

    whole: RewindTarget
    only_key: bytes | None
    only_adds: bool

    async def read_page(self, after: str) -> ChangePage:
        """See RewindTarget."""
        page = await self.whole.read_page(after)
        changes = [change for change in page.changes if change.wanted or not self.only_adds]
        if self.only_key is None:
            return attrs.evolve(page, changes=changes)
        # It is the first of all keys that begin with it.
        changes = [change for change in changes if change.key == self.only_key]
        problems = {key: why for key, why in page.problems.items() if key == self.only_key}
        return ChangePage(changes, problems, None, page.gaps)


async def find_current(
    objects: Objects, bucket: Bucket, key: bytes, version_id: bytes | None = None
) -> Version | None:
    """Returns the current or the named object of a key, or None if there is none. Raises ClusterError."""
    with suppress(NotFoundError):
        return (await objects.get(bucket, key, version_id)).version
    return None


class _Listed(NamedTuple):
    """The keys up to `last`, or to the end if that is None."""

    timelines: list[KeyTimeline]
    damaged: list[bytes]  # those whose metadata cannot be read
    last: bytes | None
    has_imported: bool  # whether one of their versions comes from another store


async def _list_keys(objects: Objects, point: PointInTime, prefix: str, after: str) -> _Listed:
    """Returns the next keys of `point.bucket`, each with its versions down to the one of that time."""
    position = VersionPosition(after.encode() + b"\0" if after else b"")
    timelines: list[KeyTimeline] = []
    damaged: list[bytes] = []
    has_imported = False
    while True:
        listing = await objects.list_versions(
            point.bucket,
            prefix=prefix.encode(),
            delimiter=b"",
            start=position,
            limit=_PAGE_VERSIONS,
            skips_corrupt=True,
        )
        damaged += listing.skipped
        for entry in listing.entries:
            assert entry.version is not None
            if not timelines or timelines[-1].key != entry.key:
                timelines.append(KeyTimeline(point, entry.key, entry.version))
            timelines[-1].add(entry.version)
            has_imported |= entry.version.is_imported
        if listing.resume is None:
            return _Listed(timelines, damaged, None, has_imported)
        if timelines[-1].earlier is None and len(timelines) > 1:
            timelines.pop()  # the next page begins with the key that is incomplete
        elif timelines[-1].earlier is None:
            position = listing.resume
            continue
        return _Listed(timelines, damaged, timelines[-1].key, has_imported)


def _end_of_time(bucket: Bucket) -> PointInTime:
    """Returns a time after all versions of a bucket, so that only the newest of each key is read."""
    end_ms = sys.maxsize
    return PointInTime(bucket=bucket, to_ms=end_ms, now_ms=end_ms, horizons=(), date_of_hybrid=int)


def _earlier(one: bytes | None, other: bytes | None) -> bytes | None:
    """Returns the earlier end of two pages, where None is the end of all keys."""
    return min((key for key in (one, other) if key is not None), default=None)
