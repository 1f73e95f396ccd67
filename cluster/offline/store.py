"""Lists and reads the objects of a stopped store from its remaining drives. All I/O blocks."""

import functools
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import attrs
from msgspec.structs import replace

from cluster.base.errors import CorruptError
from cluster.base.ids import BucketId, DataId, RowKey, data_id_hlc
from cluster.layout.document import Layout
from cluster.layout.partitions import KeySpace
from cluster.objects.buckets.records import bucket_name, decode_bucket
from cluster.objects.model import Snapshot
from cluster.objects.tier_format import unpack_outlines
from cluster.offline.copies import OfflineCopies
from cluster.offline.drives import OfflineDrives
from cluster.offline.registers import FoundRegister, OfflineRegisters
from cluster.offline.shards import OfflineShards
from cluster.offline.unlisted import find_unlisted
from cluster.offline.versions import FoundVersion, list_in_snapshot, list_offline_held, list_present
from cluster.register.anti_entropy import FIRST_ROW
from cluster.register.keys import (
    AFTER_SYSTEM,
    bucket_of,
    is_object,
    object_key,
    owner_row,
)
from cluster.register.records import Part, PartOutline, SharedBody, Version, decode_parts
from cluster.register.shared import is_shared
from cluster.topology.agreement import LAYOUT_DOCUMENT, read_copy

_IN_MINIO = "in MinIO's files, which `storectl migrate` can read"


@attrs.frozen(kw_only=True)
class OfflineObject:
    """One version of a key, or a delete marker. Its data is only read on demand."""

    bucket: str  # the bucket's name, or "_" and its id in hex if its record is lost
    key: bytes
    version: Version
    is_latest: bool
    _register: FoundRegister
    _shards: OfflineShards
    _find_shared: Callable[[SharedBody], Part]
    _copies: OfflineCopies

    @property
    def copy_name(self) -> str | None:
        """The name of the version's copy below the prefix of its tier, if it has one."""
        return self._copies.name_of(self.version)

    def parts(self) -> tuple[PartOutline, ...]:
        """Returns the object's parts, of which an inline object has none. Raises CorruptError."""
        if self.version.is_cold:
            return unpack_outlines(self.version, self._body() if self.version.body else None)
        return self._local_parts()

    def list_data_ids(self) -> Iterator[DataId]:
        """Yields the ids of the version's shards, as far as they are known."""
        with suppress(CorruptError):
            for part in self._local_parts():
                yield (self._find_shared(part.shared) if part.shared else part).data_id

    def _local_parts(self) -> tuple[Part, ...]:
        """Returns the parts that have shards. A long list of them is stored in a body row. Raises CorruptError."""
        body = self.version.body
        if body is not None and body.count:
            return decode_parts(self._body())
        return self.version.parts

    def read(self) -> Iterator[bytes | memoryview]:
        """Yields the bytes as they are stored. Raises CorruptError, possibly after the last byte.

        Where a copy from a tier is damaged, it continues with another copy, or with the shards of a restored version.
        """
        if self.version.external is not None:
            raise CorruptError(f"its data is only {_IN_MINIO}")
        sources: list[Iterator[bytes | memoryview]] = [*self._copies.open_all(self.version)]
        if self.version.tiered is None or not self.version.is_cold:
            sources.append(self._read_local())  # last, because it is verified only at its end
        elif not sources:
            raise CorruptError(
                f"its data is in the tier {self.version.tiered.tier} as {self.copy_name}: download the tier's "
                "prefix into a directory, and pass that to --tier-copies"
            )
        yield from _read_with_fallback(sources)

    def _read_local(self) -> Iterator[bytes | memoryview]:
        """Yields the bytes that the drives have: those of an inline object, or else those of each part."""
        is_inline = self.version.body is not None and not self.version.body.count
        if is_inline:
            yield self._body()
        for part in self._local_parts():
            if part.shared is None:
                yield from self._shards.read_part(owner_row(self._register.row), part)
            else:
                stored = replace(self._find_shared(part.shared), number=part.number)
                yield from self._shards.read_part(part.shared.row, stored)

    def _body(self) -> bytes:
        """Returns the version's body row, which holds an inline object or a list of parts. Raises CorruptError."""
        assert self.version.body is not None
        data = self._register.read_body(self.version.body)
        if data is None:
            raise CorruptError("it is damaged in the index of every drive that has it")
        return data


@attrs.frozen(kw_only=True)
class UnlistedData:
    """An object or a part whose record is lost. `chunks` yields its stored bytes, and raises CorruptError."""

    bucket: str
    key: bytes  # for deduplicated data, its id in hex
    data_id: DataId
    is_alone: bool  # no other unlisted data has the same key
    chunks: Iterator[memoryview]


class OfflineStore:
    """A read-only view of the store on these drives. Its memory use does not grow with the number of objects."""

    def __init__(self, offline: OfflineDrives, tier_copies: Sequence[Path] = ()) -> None:
        """Reads the layout and the names of the buckets. Without a readable layout, the rows of all drives are used.

        `tier_copies` are the directories into which tiers were downloaded. Raises FeatureLevelError.
        """
        layout = _find_layout(offline)
        self.layout = layout
        self._offline = offline
        self._copies = OfflineCopies(offline.origin, tier_copies)
        self._system = OfflineRegisters(layout, KeySpace.SYSTEM, offline.drives)
        # Without a layout, any drive may have any row, as with the system registers.
        key_space = KeySpace.OBJECTS if layout else KeySpace.SYSTEM
        self._objects = OfflineRegisters(layout, key_space, offline.drives)
        self._shards = OfflineShards(layout, offline)
        self._nameless_bodies = 0
        self._unreadable_buckets = False
        self.snapshots: dict[str, Sequence[Snapshot]] = {}  # by the name of their bucket
        self._names = dict(self._read_bucket_names())
        self._name_of = functools.lru_cache(maxsize=1)(self._find_name)

    def read_document(self, name: bytes) -> bytes | None:
        """Returns the content of a system register, or None if it is absent or unreadable."""
        return self._system.read_document(name)

    def lacks_bucket(self, name: str) -> bool:
        """Returns whether it is certain that no bucket has this name."""
        return self._knows_all_buckets and name not in self._names.values()

    def objects(self) -> Iterator[OfflineObject]:
        """Yields all versions of all keys, bucket by bucket in key order, with each key's current version first."""
        for name, record in self._list_records():
            for found in list_present(record, self._objects):
                yield self._make_object(name, found, is_latest=found.version is record.state.head)

    def objects_in(self, bucket: str, snapshot: Snapshot) -> Iterator[OfflineObject]:
        """Yields all versions that a snapshot of a bucket shows, in key order."""
        for name, record in self._list_records():
            if name != bucket:
                continue
            list_shown = functools.partial(
                list_in_snapshot, record, self._objects, snapshot.generation
            )
            newest = max((found.version.order for found in list_shown()), default=None)
            for found in list_shown():
                yield self._make_object(name, found, is_latest=found.version.order == newest)

    def _list_records(self) -> Iterator[tuple[str, FoundRegister]]:
        """Yields the record of each key with the name of its bucket, unless that is deleted."""
        for record in self._objects.scan(AFTER_SYSTEM, None):
            if not is_object(record.row) or is_shared(record.row):
                continue
            if name := self._name_of(bucket_of(record.row)):
                yield name, record

    def _make_object(self, bucket: str, found: FoundVersion, *, is_latest: bool) -> OfflineObject:
        return OfflineObject(
            bucket=bucket,
            key=object_key(owner_row(found.register.row)),
            version=found.version,
            register=found.register,
            is_latest=is_latest,
            shards=self._shards,
            find_shared=self._find_shared,
            copies=self._copies,
        )

    def _list_known_data(self) -> Iterator[DataId]:
        """Yields the ids of the data of all versions, also of those that only snapshots show."""
        for name, record in self._list_records():
            for found in list_offline_held(record, self._objects):
                yield from self._make_object(name, found, is_latest=False).list_data_ids()

    def unlisted(self) -> Iterator[UnlistedData]:
        """Yields the data in shard files whose record may be lost. Raises OSError."""
        if self._objects.has_read_quorum:
            return
        for body in find_unlisted(self._offline, self._list_known_data()):
            if body is None:
                self._nameless_bodies += 1
                continue
            owner = body.header.owner
            data_id = body.header.data_id
            if is_shared(owner):
                bucket = "_deduplicated"
                key = data_id.hex().encode()
            elif not self._is_replaced(owner, data_id):
                bucket = self._name_of(bucket_of(owner))
                key = object_key(owner)
            else:
                continue
            if bucket:  # otherwise it is deleted
                chunks = self._shards.read_unlisted(body.header, body.payload_bytes)
                yield UnlistedData(
                    bucket=bucket, key=key, data_id=data_id, is_alone=body.is_alone, chunks=chunks
                )

    def _is_replaced(self, owner: RowKey, data_id: DataId) -> bool:
        """Returns whether a body that no listed version uses is certainly garbage.

        That is so if its key has a record that is newer than the body, and all versions and parts of that are known.
        """
        record = self._objects.find(owner)
        if record is None:
            return False
        part_lists = [
            version.body for version in record.state.held if version.body and version.body.count
        ]
        is_known = not record.state.has_other_registers and all(map(record.read_body, part_lists))
        return is_known and record.ballot.hlc >= data_id_hlc(data_id)

    def _find_shared(self, body: SharedBody) -> Part:
        """Returns the shards of a shared body. Raises CorruptError."""
        register = self._objects.find(body.row)
        if register is None or register.state.live is None:
            raise CorruptError("no drive has the record of its shared data")
        return register.state.live.parts[0]

    def describe_gaps(self) -> list[str]:
        """Describes what a finished call of `objects` may have missed. If empty, it saw every acknowledged write."""
        is_importing = self.layout is not None and self.layout.import_stage == "keys"
        gaps = [f"some keys are only {_IN_MINIO}"] if is_importing else []
        if self._objects.is_empty:
            gaps.append("some objects cannot be listed, because none of their indexes is readable")
        elif not self._objects.has_read_quorum:
            gaps.append(
                "the intact drives are fewer than a read quorum: objects may be missing or "
                "outdated, and deleted ones may reappear"
            )
        if self._nameless_bodies:
            gaps.append(
                f"the files of {self._nameless_bodies:,} objects or parts are incomplete, or have lost their key"
            )
        if not self._knows_all_buckets:
            gaps.append(
                "too few drives with the configuration are intact: a bucket whose name is lost is named after its id"
            )
        return gaps

    def describe_damage(self) -> list[str]:
        """Describes the drives that a finished call of `objects` could not read fully. No data need be lost."""
        damaged = [
            f"the index of {drive.path} is partly corrupt"
            for drive in self._offline.drives
            if drive.index is not None and drive.index.is_damaged
        ]
        return [*self._offline.problems, *damaged]

    @property
    def _knows_all_buckets(self) -> bool:
        return self._system.has_read_quorum and not self._unreadable_buckets

    def _read_bucket_names(self) -> Iterator[tuple[BucketId, str]]:
        """Yields the id and the name of each bucket, and notes its snapshots, or that its record is unreadable."""
        for register in self._system.scan(FIRST_ROW, AFTER_SYSTEM):
            name = bucket_name(register.row)
            if not name or register.state.live is None:
                continue
            document = register.read_document()
            if document is None:
                self._unreadable_buckets = True
            else:
                record = decode_bucket(document)
                if record.snapshots is not None and record.snapshots.taken:
                    self.snapshots[name] = record.snapshots.taken
                yield record.bucket_id, name

    def _find_name(self, bucket: BucketId) -> str:
        """Returns the name of a bucket, or "" if it is deleted. One whose record may be lost is named after its id."""
        if self._objects.is_bucket_deleted(bucket):
            return ""
        if bucket in self._names:
            return self._names[bucket]
        # No real name begins with an underscore.
        return "" if self._knows_all_buckets else f"_{bucket.hex()}"


def _read_with_fallback(
    sources: Sequence[Iterator[bytes | memoryview]],
) -> Iterator[bytes | memoryview]:
    """Yields the bytes of the first source. After a CorruptError, it continues at the same offset of the next one."""
    yielded_bytes = 0
    for source in sources:
        offset = 0
        try:
            for chunk in source:
                offset += len(chunk)
                new_bytes = offset - yielded_bytes
                if new_bytes > 0:
                    yield chunk[-new_bytes:]
                    yielded_bytes = offset
        except CorruptError:
            if source is sources[-1]:
                raise
        else:
            return


def _find_layout(offline: OfflineDrives) -> Layout | None:
    """Returns the newest copy of the layout, or else the content of its register."""
    layout = offline.find_layout()
    if layout is not None:
        return layout
    system = OfflineRegisters(None, KeySpace.SYSTEM, offline.drives)
    return read_copy(system.read_document(LAYOUT_DOCUMENT) or b"")
