"""Verifies a whole shard file with direct I/O. This blocks and must run in a worker thread."""

import os
from collections.abc import Iterator
from pathlib import Path

import crc32c
from msgspec.structs import replace

from cluster.base.ids import ClusterId
from cluster.drives.drive import ShardCorruptError, ShardMissingError
from cluster.engine.index.rows import ShardRow
from cluster.engine.local.file_system.file_ops import FileOps, make_direct_buffer
from cluster.engine.local.shards.files import shard_path
from cluster.erasure.shard_format import (
    CRC_BYTES,
    DIGEST_BYTES,
    SHARD_HEADER_BYTES,
    TRAILER_BYTES,
    ShardFormatError,
    block_offset,
    check_header,
    pack_owner,
    seed,
    unpack_footer,
    unpack_header,
    unpack_owner,
)

_PIECE_BYTES = 1 << 20  # bytes per read, which bounds the delay for client reads
_PAGE_BYTES = 4096  # alignment for direct I/O


def check_shard(
    root: Path, cluster: ClusterId, row: ShardRow, files: FileOps, buffer: memoryview | None = None
) -> Iterator[int]:
    """Verifies a shard file against its row incrementally, yielding the number of bytes read at each step.

    A `buffer` from `make_check_buffer` can serve many files in turn, which saves the page faults of a new one.
    Raises ShardMissingError, ShardCorruptError or OSError.
    """
    path = shard_path(root, row.data_id, row.position)
    try:
        fd = files.open_direct(path)
    except FileNotFoundError as error:
        raise ShardMissingError(path.name) from error
    try:
        pieces = _Pieces(fd, os.fstat(fd).st_size, files, buffer or make_check_buffer())
        yield from _check(pieces, cluster, row)
    except ShardFormatError as error:
        raise ShardCorruptError(f"{path.name}: {error}") from error
    finally:
        files.close(fd)


def _check(pieces: _Pieces, cluster: ClusterId, row: ShardRow) -> Iterator[int]:
    """Verifies the header, each block, the owner and the footer of a file, in this order. Raises ShardFormatError.

    After about each piece, it yields the number of bytes that were read since the last time.
    """
    head = bytes(pieces.read(0, SHARD_HEADER_BYTES))
    header = replace(unpack_header(head), owner=row.owner)
    if (header.data_id, header.position) != (row.data_id, row.position):
        raise ShardFormatError("it is another shard")
    check_header(head, header, cluster)
    blocks = -(-row.payload_bytes // header.block)
    reported_bytes = 0
    for number in range(blocks):
        if pieces.bytes_read - reported_bytes >= _PIECE_BYTES:
            yield pieces.bytes_read - reported_bytes
            reported_bytes = pieces.bytes_read
        length = min(header.block, row.payload_bytes - number * header.block)
        start = block_offset(number, header.block)
        data = pieces.read(start, start + length + CRC_BYTES)
        crc = crc32c.crc32c(data[:length], seed(row.data_id, row.position, number))
        if crc.to_bytes(CRC_BYTES, "little") != data[length:]:
            raise ShardFormatError(f"block {number} fails its checksum")
    owner_at = SHARD_HEADER_BYTES + row.payload_bytes + blocks * CRC_BYTES
    footer_at = owner_at + len(pack_owner(header))
    stop = footer_at + blocks * DIGEST_BYTES + TRAILER_BYTES
    if stop != pieces.size:
        raise ShardFormatError(f"it has {pieces.size} bytes, not {stop}")
    owner = unpack_owner(bytes(pieces.read(owner_at, footer_at)), row.data_id)
    footer = unpack_footer(bytes(pieces.read(footer_at, stop)), row.data_id)
    if owner != row.owner or footer.payload_bytes != row.payload_bytes:
        raise ShardFormatError("its footer contradicts its row")
    yield pieces.bytes_read - reported_bytes


class _Pieces:
    """A sequential reader that fetches a file in large, page-aligned pieces."""

    def __init__(self, fd: int, size: int, files: FileOps, buffer: memoryview) -> None:
        self._fd = fd
        self.size = size
        self._files = files
        self._buffer = buffer[: (size // _PAGE_BYTES + 1) * _PAGE_BYTES]
        # The range of the file that the buffer holds.
        self._start = 0
        self._stop = 0
        self.bytes_read = 0

    def read(self, start: int, stop: int) -> memoryview:
        """Returns the bytes in [start, stop), valid until the next call. Raises ShardFormatError at end of file."""
        if not self._start <= start <= stop <= self._stop:
            self._start = start - start % _PAGE_BYTES
            # The footer of a shard of more than 4 GiB is longer than a piece.
            if self._start + len(self._buffer) < stop <= self.size:
                self._buffer = make_check_buffer(stop - start)
            count = self._files.read(self._fd, [self._buffer], self._start)
            self._stop = self._start + count
            self.bytes_read += count
            if stop > self._stop:
                raise ShardFormatError("it is shorter than its row says")
        return self._buffer[start - self._start : stop - self._start]


def make_check_buffer(size: int = _PIECE_BYTES) -> memoryview:
    """Returns a page-aligned buffer for `size` bytes that may begin in the middle of a page."""
    return make_direct_buffer((size // _PAGE_BYTES + 2) * _PAGE_BYTES)
