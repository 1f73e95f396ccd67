"""Reads, writes and lists the records of accounts, users, access keys and policies in their system registers."""

import sys
from collections.abc import Sequence

from cluster.access.records import Record, decode_record, document_name, encode_record
from cluster.base.clock import Ballot
from cluster.base.ids import RowKey
from cluster.base.supervision import run_for_each
from cluster.metadata.register_client import RegisterClient
from cluster.metadata.scan import Scanner, Span
from cluster.register.keys import end_of, system_row
from cluster.register.mutations import Absent, DeleteVersion, HeadIs

_PAGE = 1000
_READS_AT_ONCE = 32


async def read_record[R: Record](
    registers: RegisterClient, name: bytes, kind: type[R]
) -> tuple[R, Ballot] | None:
    """Returns a record and its version ballot, or None if there is none. Raises QuorumError or RecordError."""
    stored = await registers.read_document(name)
    if stored is None:
        return None
    data, version = stored
    return decode_record(name, data, kind), version.version_ballot


async def find_record[R: Record](registers: RegisterClient, name: bytes, kind: type[R]) -> R | None:
    """Like `read_record`, but returns only the record, for a caller that will not change it."""
    stored = await read_record(registers, name, kind)
    if stored is None:
        return None
    record, _ = stored
    return record


async def read_version_ballot(registers: RegisterClient, name: bytes) -> Ballot | None:
    """Returns a record's version ballot, or None if there is no record, without transferring the document."""
    live = (await registers.read(registers.system_ref(name))).state.live
    return None if live is None else live.version_ballot


async def write_record(registers: RegisterClient, record: Record, over: Ballot | None) -> None:
    """Writes a record if its current version ballot is `over`, or if it does not exist and `over` is None.

    Raises:
        PreconditionError: The record was changed concurrently.
        QuorumError: No quorum responded, and nothing was written.
        OutcomeUnknownError: The write may or may not take effect.
    """
    expect = Absent() if over is None else HeadIs(version_ballot=over)
    await registers.write_document(document_name(record), encode_record(record), expect=(expect,))


async def remove_record(registers: RegisterClient, name: bytes, over: Ballot) -> None:
    """Removes a record if its current version ballot is `over`. Raises the errors of write_record."""
    await registers.commit(
        registers.system_ref(name), DeleteVersion(), expect=(HeadIs(version_ballot=over),)
    )


async def list_names(
    registers: RegisterClient,
    prefix: bytes,
    *,
    after: bytes = b"",
    below: bytes = b"",
    limit: int = sys.maxsize,
) -> list[bytes]:
    """Returns the names of the registers that start with `prefix`, in order. Raises QuorumError.

    The list begins behind the name `after`, ends before the name `below`, and has at most `limit` names.
    """
    low = system_row(prefix)
    high = system_row(below) if below else end_of(low)
    names: list[bytes] = []
    cursor: RowKey | None = max(low, system_row(after + b"\0"))
    while cursor is not None and len(names) < limit:
        span = Span(start=cursor, stop=high, bucket_epoch=0)
        rows, cursor = await Scanner(registers).scan(span, _PAGE)
        names += [prefix + row.row[len(low) :] for row in rows]
    return names[:limit]


async def list_records[R: Record](
    registers: RegisterClient, prefix: bytes, kind: type[R]
) -> Sequence[R]:
    """Returns all records whose register names start with `prefix`, in order. Raises QuorumError or RecordError."""
    names = await list_names(registers, prefix)
    records = dict[bytes, R]()

    async def read(name: bytes) -> None:
        record = await find_record(registers, name, kind)
        if record is not None:  # it may have been removed since it was listed
            records[name] = record

    await run_for_each(names, read, _READS_AT_ONCE)
    return [records[name] for name in names if name in records]
