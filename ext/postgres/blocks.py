"""Stores the data of shards in the table `block` (docs/formats/postgres.md). Everything here blocks.

A shard is cut into rows of 1 MiB, which have a checksum for each page of 64 KiB. The rows count only while the index
has the row of their shard. At all other times the table `loose` lists the shard, so that its rows are found and
deleted.
"""

from collections.abc import Mapping, Sequence

from cluster.base.ids import DataId
from cluster.drives.drive import ShardCorruptError, ShardMissingError
from cluster.engine.rows.shards import ShardKey
from cluster.erasure.shard_format import CRC_BYTES, block_crc
from ext.postgres.connections import SessionPool
from ext.postgres.dialect import render_literal

BLOCK_ROW_BYTES = 1 << 20
DIGESTS_ROW = -1  # the number of the row that holds the stripe digests
_PAGE_BYTES = 64 << 10
_PAGES = BLOCK_ROW_BYTES // _PAGE_BYTES
_DIGESTS_PAGE = 0xFFFFFFFF
_DELETED_ROWS = 32  # in one transaction, for which commits wait

_WRITE = """
WITH listed AS (INSERT INTO loose VALUES ($1, $2) ON CONFLICT DO NOTHING)
INSERT INTO block VALUES {}
ON CONFLICT (data_id, position, number) DO UPDATE SET crcs = excluded.crcs, data = excluded.data"""
# No result means that there is no such shard, and one row of nulls that its blocks are lost.
_FROM_SHARD = """
FROM shard LEFT JOIN block ON block.data_id = $1 AND block.position = $2 AND number BETWEEN $3 AND $4
WHERE shard.data_id = $1 AND shard.position = $2"""
_OFFSET = (
    f"least(greatest({{}}::bigint - number * {BLOCK_ROW_BYTES}, 0), {BLOCK_ROW_BYTES})::integer"
)
_START = _OFFSET.format("$5")
_STOP = _OFFSET.format("$6")
_READ = f"SELECT number, crcs, substr(data, {_START} + 1, {_STOP} - {_START}) {_FROM_SHARD}"
_READ_WHOLE = f"SELECT number, crcs, data {_FROM_SHARD}"
_READ_SIZE = f"SELECT bytes {_FROM_SHARD} AND number IS NOT NULL"
_HAS = (
    "EXISTS (SELECT FROM {0} WHERE {0}.data_id = loose.data_id AND {0}.position = loose.position)"
)


class BlocksLostError(ShardMissingError):
    """The index has the row of a shard, but its data is gone."""


def write_block_rows(pool: SessionPool, shard: ShardKey, rows: Mapping[int, bytes]) -> None:
    """Writes rows by their numbers. It may replace rows, because a shard's content never changes (I6)."""
    # All rows share $1 and $2, which name the shard. Each has three more parameters of its own.
    values = ", ".join(
        f"($1, $2, ${first}, ${first + 1}, ${first + 2})"
        for first in range(3, 3 * len(rows) + 3, 3)
    )
    arguments: list[object] = [*shard]
    for number, data in rows.items():
        arguments += number, _checksum_row(shard, number, data), data
    pool.fetch(_WRITE.format(values), arguments)


def _checksum_row(shard: ShardKey, number: int, data: bytes) -> bytes:
    if number == DIGESTS_ROW:
        return block_crc(*shard, _DIGESTS_PAGE, data)
    return _checksum_pages(shard, number * _PAGES, data)


def _checksum_pages(shard: ShardKey, first: int, data: bytes) -> bytes:
    view = memoryview(data)
    starts = range(0, len(data), _PAGE_BYTES)
    return b"".join(
        block_crc(*shard, page, view[start : start + _PAGE_BYTES])
        for page, start in enumerate(starts, first)
    )


def read_shard_range(pool: SessionPool, shard: ShardKey, start: int, stop: int) -> memoryview:
    """Returns the verified bytes in [start, stop). Raises ShardMissingError, ShardCorruptError or OSError."""
    first_page = start // _PAGE_BYTES
    stop_page = -(-stop // _PAGE_BYTES)
    first_row = first_page // _PAGES
    last_row = (stop_page - 1) // _PAGES
    # Only whole pages can be verified.
    read_start = first_page * _PAGE_BYTES
    read_stop = stop_page * _PAGE_BYTES
    arguments = (*shard, first_row, last_row, read_start, read_stop)
    rows = sorted(_require_rows(pool.fetch(_READ, arguments)))
    data = b"".join(piece for _, _, piece in rows)
    # A checksum covers the number of its page, so it also fails if a row before it is missing.
    stored = b"".join(crcs for _, crcs, _ in rows)[first_page % _PAGES * CRC_BYTES :]
    if not stored.startswith(_checksum_pages(shard, first_page, data)):
        raise ShardCorruptError("a block fails its checksum")
    if read_start + len(data) < stop:
        raise ShardCorruptError("the shard is shorter than its record says")
    return memoryview(data)[start - read_start : stop - read_start]


def read_shard_digests(pool: SessionPool, shard: ShardKey) -> bytes:
    """Returns the verified stripe digests of a shard. See `read_shard_range` for errors."""
    ((_, crc, digests),) = _require_rows(
        pool.fetch(_READ_WHOLE, (*shard, DIGESTS_ROW, DIGESTS_ROW))
    )
    if crc != _checksum_row(shard, DIGESTS_ROW, digests):
        raise ShardCorruptError("the digests fail their checksum")
    return digests


def _require_rows(rows: list[tuple[int, bytes, bytes]]) -> list[tuple[int, bytes, bytes]]:
    if not rows:
        raise ShardMissingError("the drive does not hold the shard")
    if None in rows[0]:
        raise BlocksLostError("the blocks of the shard are gone")
    return rows


def read_shard_size(pool: SessionPool, shard: ShardKey) -> int | None:
    """Returns the size of a shard in bytes, or None if its row or its digests are absent."""
    rows = pool.fetch(_READ_SIZE, (*shard, DIGESTS_ROW, DIGESTS_ROW))
    return rows[0][0] if rows else None


def list_loose_shards(pool: SessionPool, limit: int) -> list[ShardKey]:
    """Returns up to `limit` shards that are being written, were abandoned, or have been deleted from the index."""
    rows = pool.fetch("SELECT data_id, position FROM loose ORDER BY 1, 2 LIMIT $1", (limit,))
    return [(DataId(data_id), position) for data_id, position in rows]


def plan_sweep(shards: Sequence[ShardKey]) -> list[str]:
    """Returns statements that delete some rows of these loose shards, and then unlist those that need no more.

    A shard that is in the index keeps its rows. It is loose after a repair that was abandoned.
    """
    keys = ", ".join(f"({render_literal(data_id)}, {position})" for data_id, position in shards)
    chosen = f"(loose.data_id, loose.position) IN (VALUES {keys})"
    is_kept = _HAS.format("shard")
    has_rows = _HAS.format("block")
    rows = f"SELECT block.ctid FROM loose JOIN block USING (data_id, position) WHERE {chosen} AND NOT {is_kept}"
    return [
        f"DELETE FROM block WHERE ctid = ANY(ARRAY({rows} LIMIT {_DELETED_ROWS}))",
        f"DELETE FROM loose WHERE {chosen} AND ({is_kept} OR NOT {has_rows})",
    ]
