"""Reads and writes bucket records. Each bucket name has one system register."""

import sys
from contextlib import suppress

import msgspec

from cluster.base.clock import Ballot
from cluster.base.errors import NotFoundError, PreconditionError
from cluster.base.ids import BucketId, RowKey
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.metadata.scan import Scanner, Span
from cluster.objects.model import Bucket, BucketSummary, Quota, Sharing, Snapshots, Versioning
from cluster.register.changes import Subscription
from cluster.register.eras import HAS_SNAPSHOTS, any_revision, generation_of, pack_bucket_epoch
from cluster.register.keys import end_of, system_row
from cluster.register.mutations import Absent, HeadIs
from cluster.register.records import VersionOutline, decode_outline
from cluster.register.snapshots import NO_KEEPING, Keeping

_PREFIX = b"bucket/"
_ERA = b"bucket-era"  # holds the era as a decimal number; see cluster.register.eras


class BucketRecord(msgspec.Struct, frozen=True, array_like=True):
    """The content of a bucket's register."""

    bucket_id: BucketId
    epoch: int
    deleting: bool
    reserved: tuple[int, ...]  # always (0,)
    created_ms: int
    owner: str
    attributes: bytes
    versioning: Versioning = Versioning.UNVERSIONED
    quota: Quota | None = None
    creator: str = ""
    changing: bool = False  # a change is fencing the drives at `epoch`, so the record must not be used from a cache
    sharing: Sharing | None = None
    subscriptions: tuple[Subscription, ...] | None = None  # None if it has never had any
    snapshots: Snapshots | None = None  # likewise


def record_ref(registers: RegisterClient, name: str) -> RegisterRef:
    """Returns a reference to the register of a bucket."""
    return registers.system_ref(_PREFIX + name.encode())


_decoder = msgspec.msgpack.Decoder(BucketRecord)


def decode_bucket(data: bytes) -> BucketRecord:
    """Decodes the document in a bucket's register. Raises msgspec.DecodeError."""
    return _decoder.decode(data)


def make_bucket(name: str, record: BucketRecord, era: int) -> Bucket:
    """Builds a Bucket from its record, which must have been read or written after `era` began."""
    return Bucket(
        name=name,
        bucket_id=record.bucket_id,
        epoch=any_revision(pack_epoch(record, era)),
        created_ms=record.created_ms,
        owner=record.owner,
        attributes=record.attributes,
        versioning=record.versioning,
        quota=record.quota,
        creator=record.creator,
        sharing=record.sharing,
        subscriptions=record.subscriptions or (),
        uses_snapshots=record.snapshots is not None,
        snapshots=record.snapshots,
        keeping=_find_keeping(record),
    )


def summarize(bucket: Bucket) -> BucketSummary:
    """Returns what a listing shows of a bucket."""
    fields = {name: getattr(bucket, name) for name in BucketSummary.__struct_fields__}
    return BucketSummary(**fields)


def pack_epoch(record: BucketRecord, era: int) -> int:
    """Returns the epoch of the requests that rely on exactly this record. See cluster.register.eras."""
    flag = 0 if record.snapshots is None else HAS_SNAPSHOTS
    return flag | pack_bucket_epoch(era, record.epoch)


def _find_keeping(record: BucketRecord) -> Keeping:
    if record.snapshots is None:
        return NO_KEEPING
    generations = tuple(snapshot.generation for snapshot in record.snapshots.taken)
    return Keeping(generation_of(record.epoch), generations)


def bucket_name(row: RowKey) -> str:
    """Returns the name of the bucket whose record is in `row`, or "" for any other row."""
    prefix = system_row(_PREFIX)
    return row[len(prefix) :].decode() if row.startswith(prefix) else ""


async def read_bucket(registers: RegisterClient, name: str) -> tuple[BucketRecord, Ballot]:
    """Reads a bucket's record, and the ballot at which it was written. Raises NotFoundError("bucket")."""
    document = await registers.read_document(_PREFIX + name.encode())
    if document is None:
        raise NotFoundError("bucket", name)
    content, version = document
    return decode_bucket(content), version.version_ballot


async def write_bucket(
    registers: RegisterClient, name: str, record: BucketRecord, expect: Absent | HeadIs
) -> Ballot:
    """Writes a bucket's record, and returns the ballot of the write. Raises PreconditionError."""
    done = await registers.write_document(
        _PREFIX + name.encode(), msgspec.msgpack.encode(record), expect=(expect,)
    )
    assert done.version_ballot is not None
    return done.version_ballot


async def recorded_buckets(registers: RegisterClient) -> set[BucketId]:
    """Returns the ids of all buckets that have a record, including those being deleted. Raises QuorumError.

    A bucket that was fenced before this call and is not in the result has no record any more, because a bucket's
    record is written before its first fence and its id is never reused.
    """
    ids: set[BucketId] = set()
    for name, _ in await scan_buckets(registers):
        document = await registers.read_document(_PREFIX + name.encode())
        if document is not None:
            ids.add(decode_bucket(document[0]).bucket_id)
    return ids


async def scan_buckets(
    registers: RegisterClient, *, prefix: str = "", after: str = "", limit: int = sys.maxsize
) -> list[tuple[str, VersionOutline]]:
    """Lists the names of buckets, each with the version ballot and the size of its record.

    See Objects.list_buckets for the arguments. The names come from a scan of the system registers. Raises QuorumError.
    """
    low = system_row(_PREFIX)
    first, last = (low + text.encode(errors="surrogatepass") for text in (prefix, after))
    names: list[tuple[str, VersionOutline]] = []
    cursor: RowKey | None = RowKey(max(first, last + b"\0"))
    while cursor is not None and len(names) < limit:
        span = Span(start=cursor, stop=end_of(first), bucket_epoch=0)
        scanned, cursor = await Scanner(registers).scan(span, min(limit - len(names), 1000))
        names += [
            (record.row[len(low) :].decode(), decode_outline(record.encoded)[0])
            for record in scanned
        ]
    return names


async def read_era(registers: RegisterClient) -> int:
    """Reads the current era from its system document, or 0 if none has begun. Raises UnavailableError."""
    document = await registers.read_document(_ERA)
    return int(document[0]) if document is not None else 0


async def begin_era(registers: RegisterClient) -> int:
    """Begins a new era and returns it. If another node has just begun that era, the result is the same.

    Every request that carries the new era has looked up its bucket after this call began. Raises UnavailableError.
    """
    document = await registers.read_document(_ERA)
    if document is None:
        era = 1
        expect = HeadIs(version_ballot=None)
    else:
        content, version = document
        era = int(content) + 1
        expect = HeadIs(version_ballot=version.version_ballot)
    with suppress(PreconditionError):
        await registers.write_document(_ERA, b"%d" % era, expect=(expect,))
    return era
