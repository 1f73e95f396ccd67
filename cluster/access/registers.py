"""Reads, writes and lists the records of users, keys and policies: documents in registers of the system set."""

from collections.abc import Sequence

from cluster.access.records import R, Record, decode_record, document_name, encode_record
from cluster.base.clock import Ballot
from cluster.base.ids import RowKey
from cluster.layout.document import SYSTEM
from cluster.metadata.scan import Scanner, Span
from cluster.metadata.table import Table
from cluster.register.keys import successor, system_row
from cluster.register.mutations import Absent, DeleteVersion, HeadIs

_PAGE = 1000


async def read_record(table: Table, name: bytes, kind: type[R]) -> tuple[R, Ballot] | None:
    """Reads a record and its stamp; None: there is none. Raises QuorumError, RecordError."""
    found = await table.read_document(name)
    return None if found is None else (decode_record(name, found[0], kind), found[1].stamp)


async def read_stamp(table: Table, name: bytes) -> Ballot | None:
    """Reads only the stamp, by one quorum read that transfers no document. None: there is no record."""
    live = (await table.read(table.system_ref(name))).state.live
    return None if live is None else live.stamp


async def write_record(table: Table, record: Record, over: Ballot | None) -> None:
    """Replaces the record of that stamp, or writes the first one (None).

    Raises PreconditionError, QuorumError, OutcomeUnknownError.
    """
    expect = Absent() if over is None else HeadIs(stamp=over)
    await table.write_document(document_name(record), encode_record(record), expect=(expect,))


async def remove_record(table: Table, name: bytes, over: Ballot) -> None:
    """Removes the record of that stamp. Raises like write_record."""
    await table.commit(table.system_ref(name), DeleteVersion(), expect=(HeadIs(stamp=over),))


async def list_records(table: Table, prefix: bytes, kind: type[R]) -> Sequence[R]:
    """Lists all records below a prefix by name. Raises QuorumError, RecordError."""
    low = system_row(prefix)
    high = successor(low)
    assert high is not None
    records: list[R] = []
    cursor: RowKey | None = low
    while cursor is not None:
        span = Span(start=cursor, stop=RowKey(high), bucket_epoch=0)
        rows, cursor = await Scanner(table).scan([SYSTEM], span, _PAGE)
        for row in rows:
            found = await read_record(table, prefix + row.row[len(low) :], kind)
            if found is not None:
                records.append(found[0])
    return records
