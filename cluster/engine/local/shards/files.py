"""Writes and reads shard files. All functions block, unless they are given CachedFileOps.

A file is written once, under its final name. The exception is the replacement for a corrupt shard, which has a
temporary name until it is complete, because the intact blocks of the old file may still be needed.

A shard is stored once its file and directory entry are durable. Its index row is committed only after that.
The subdirectory is chosen by the timestamp bits of the data id, so that concurrent PUTs sync the same directory.
"""

import os
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from cluster.base.ids import ClusterId, DataId
from cluster.base.presence import exists
from cluster.drives.drive import Blob, ShardCorruptError, ShardMissingError
from cluster.engine.local.file_system.file_ops import FileOps, make_direct_buffer
from cluster.engine.local.medium import is_bad_sector, is_medium_error
from cluster.engine.local.shards.direct_io import DISK_PAGE, WholePages
from cluster.erasure.shard_format import (
    CRC_BYTES,
    DIGEST_BYTES,
    SHARD_HEADER_BYTES,
    TRAILER_BYTES,
    Footer,
    ShardFormatError,
    ShardHeader,
    block_crc,
    block_crcs,
    block_offset,
    check_header,
    footer_bytes,
    pack_footer,
    pack_header,
    pack_owner,
    unpack_footer,
    unpack_header,
    unpack_owner,
)

FANOUT = 256
_DIRECTORY_NAMES = tuple(f"{number:02x}" for number in range(FANOUT))
REPAIR_SUFFIX = ".repair"  # marks the unfinished replacement of a corrupt file
SET_ASIDE = "damaged"  # the directory of the files that no node reads any more
_BLOCKS_AT_A_TIME = 16  # blocks per read when verifying a whole file


def shard_directory_of(data_id: DataId) -> int:
    """Returns the number of the fan-out directory that has the shards of a body, as in `shard_path`."""
    return data_id[4]


def shard_path(root: Path, data_id: DataId, position: int) -> Path:
    """Returns the path of a shard's file. It is derived from the data id and never from the object key."""
    return root / f"shards/{data_id[4]:02x}/{data_id.hex()}.{position}"


def find_missing_directories(root: Path) -> list[Path]:
    """Returns the shard directories that a drive lacks, parents first. Raises OSError."""
    shards = root / "shards"
    try:
        present = set(os.listdir(shards))  # noqa: PTH208 - an idle drive would build 256 paths in each check
        missing = []
    except FileNotFoundError:
        present = set()
        missing = [shards]
    return missing + [shards / name for name in _DIRECTORY_NAMES if name not in present]


def make_directories(root: Path, files: FileOps) -> None:
    """Durably creates any missing shard directories. Raises OSError."""
    if missing := find_missing_directories(root):
        for directory in missing:
            directory.mkdir()
        files.sync_directory(root / "shards")
        files.sync_directory(root)


def set_aside(root: Path, shards: Sequence[tuple[DataId, int]], files: FileOps) -> None:
    """Durably moves the files of shards to the directory `damaged`, which only operators use. Raises OSError."""
    paths = [shard_path(root, data_id, position) for data_id, position in set(shards)]
    existing = [path for path in paths if exists(path)]
    if not existing:
        return
    (root / SET_ASIDE).mkdir(exist_ok=True)
    files.sync_directory(root)
    for path in existing:
        files.replace(path, root / SET_ASIDE / path.name)
    files.sync_directory(root / SET_ASIDE)


def timed_sync(fd: int, files: FileOps) -> float:
    """Syncs a file, and returns the seconds that this took. Raises OSError."""
    begun = time.perf_counter()  # noqa: TID251 - threads have no Trio clock
    files.sync_file(fd)
    return time.perf_counter() - begun  # noqa: TID251 - as above


class ShardWriter:
    """Writes one shard file. Call `begin` first."""

    def __init__(
        self,
        root: Path,
        cluster: ClusterId,
        header: ShardHeader,
        files: FileOps,
        *,
        is_slow: bool = False,
        in_group: bool = False,
    ) -> None:
        """`is_slow` says that the drive is as slow as a hard disk, and `in_group` that a GroupSync syncs the file."""
        self._root = root
        self._files = files
        self._is_slow = is_slow
        self._in_group = in_group
        self._cluster = cluster
        self._header = header
        self._final_path = shard_path(root, header.data_id, header.position)
        self._path = self._final_path  # of the file that is being written
        self._fd = -1
        self._is_made = False  # `discard` may only remove a file that we created
        self.has_replaced = False  # the complete file has taken the place of an earlier one
        self._offset = 0
        self._pages: WholePages | None = None  # None unless direct I/O is used
        self._blocks = 0
        self._is_large_parity = False
        self.payload_bytes = 0
        self.sync_seconds = 0.0  # how long `finish` has waited for the file's sync

    @property
    def needs_group(self) -> bool:
        """Whether `finish` leaves the syncs to a GroupSync.

        A replacement never does, because it is renamed between the sync of the file and that of its directory.
        """
        return self._in_group and self._path == self._final_path and not self.has_replaced

    @property
    def directory(self) -> Path:
        """The directory of the file."""
        return self._path.parent

    def begin(self, *, may_replace: bool = True) -> None:
        """Creates the file. If the shard already has one, it uses a temporary name, or raises FileExistsError."""
        try:
            self._create(may_replace=may_replace)
        except OSError as error:
            if is_bad_sector(error, self._root, self._files):
                # Nothing was written, so the drive stays in service. See classify_error.
                raise OSError(f"a directory for shards is damaged: {error}") from error
            raise

    def _create(self, *, may_replace: bool) -> None:
        try:
            self._fd = self._files.create(self._path)
        except FileExistsError:
            if not may_replace:
                raise
            self._path = self._final_path.with_name(self._final_path.name + REPAIR_SUFFIX)
            self._files.unlink(self._path)  # a crash may have left it
            self._fd = self._files.create(self._path)
        self._is_made = True

    def write(self, blocks: Sequence[Blob]) -> None:
        """Appends blocks that are not the last ones.

        Only large shards are written this way. Their parity does not stay in the page cache, because clients read only
        data shards as long as all drives are in service. A slow drive gets no direct I/O, with which concurrent shards
        would cost a seek for every write, and hold their buffers meanwhile.
        """
        if not self._offset and self._header.is_parity:
            self._is_large_parity = True
            self._pages = None if self._is_slow else WholePages(self._fd, self._files)
        self._append(self._frame(blocks))

    def _frame(self, blocks: Sequence[Blob]) -> list[Blob]:
        """Returns the blocks interleaved with their CRCs, preceded by the header at the start of the file."""
        data_id = self._header.data_id
        position = self._header.position
        buffers: list[Blob] = [] if self._offset else [pack_header(self._header, self._cluster)]
        for block in blocks:
            buffers.append(block)
            buffers.append(block_crc(data_id, position, self._blocks, block))
            self._blocks += 1
            self.payload_bytes += len(block)
        return buffers

    def _append(self, buffers: Sequence[Blob]) -> None:
        if self._pages is not None:
            self._offset += self._pages.append(buffers)
        else:
            self._offset += self._files.append(self._fd, self._offset, buffers)

    def finish(self, digests: bytes, last: Sequence[Blob]) -> None:
        """Writes the last blocks and the footer, and makes the file and its name durable, unless it `needs_group`."""
        is_large = self._offset > 0
        buffers = self._frame(last)
        footer = pack_footer(self._header, self.payload_bytes, digests)
        self._append([*buffers, pack_owner(self._header), footer])
        if self._pages is not None:
            self._pages.finish()
        if is_large:  # the transfer must neither hold up a group nor make the drive seem slow
            self.write_back(wait=True)
        if self._is_large_parity and self._pages is None:
            self._files.drop_cache(self._fd)
        if self.needs_group:
            return
        self.sync_seconds = self.sync()
        if self._path != self._final_path:
            self._files.replace(self._path, self._final_path)
            self._path = self._final_path
            self.has_replaced = True
        self._files.sync_directory(self.directory)

    def write_back(self, *, wait: bool) -> None:
        """See FileOps."""
        self._files.write_back(self._fd, wait=wait)

    def sync(self) -> float:
        """Makes the content durable and closes the file. Returns the seconds that the sync took."""
        seconds = timed_sync(self._fd, self._files)
        self.close()
        return seconds

    def close(self) -> None:
        """Closes the file. Calling it again has no effect."""
        if self._fd >= 0:
            fd = self._fd
            self._fd = -1
            self._files.close(fd)

    def discard(self) -> None:
        """Closes and removes the file, unless it has replaced another, which a row may still refer to."""
        self.close()
        if self._is_made and not self.has_replaced:
            self._files.unlink(self._path)


def read_blocks(
    root: Path,
    header: ShardHeader,
    first: int,
    lengths: Sequence[int],
    files: FileOps,
    into: Sequence[memoryview] | None = None,
) -> Sequence[memoryview]:
    """Reads consecutive blocks from block `first` on, into `into` if it is given, and verifies their CRCs.

    Raises ShardMissingError, ShardCorruptError or OSError.
    """
    # A single large buffer would be fresh memory, and zeroing its pages takes the kernel longer than the read.
    blocks = into or [memoryview(bytearray(length)) for length in lengths]
    path = shard_path(root, header.data_id, header.position)
    try:
        crcs = fill_blocks(path, header, first, blocks, files)
        _check_blocks(path, header, first, blocks, crcs)
    except OSError as error:
        if len(lengths) > 1 or not is_medium_error(error):
            raise
        # The page cache fails a whole folio for one bad sector, which may belong to another block.
        buffer = make_direct_buffer(direct_io_buffer_size(lengths))
        return read_direct(root, header, first, lengths, buffer, files)
    return blocks


def fill_blocks(
    path: Path, header: ShardHeader, first: int, blocks: Sequence[memoryview], files: FileOps
) -> bytes | None:
    """Reads consecutive blocks into the given buffers without verifying them. Raises ShardMissingError or OSError.

    Returns their stored CRCs, or None if the read was short.
    """
    crcs = memoryview(bytearray(CRC_BYTES * len(blocks)))
    buffers: list[memoryview] = []
    for index, block in enumerate(blocks):
        buffers += (block, crcs[CRC_BYTES * index : CRC_BYTES * (index + 1)])
    fd = _open(path, files)
    try:
        is_whole = _fill(fd, buffers, block_offset(first, header.block), files)
    finally:
        files.close(fd)
    return bytes(crcs) if is_whole else None


def _fill(fd: int, buffers: Sequence[memoryview | bytearray], offset: int, files: FileOps) -> bool:
    """Returns whether the buffers were filled. A read stops short of a bad sector, and only the next one fails."""
    got = files.read(fd, buffers, offset)
    if got == sum(map(len, buffers)):
        return True
    files.read(fd, [bytearray(1)], offset + got)
    return False


def direct_io_buffer_size(lengths: Sequence[int]) -> int:
    """Returns the buffer size that direct I/O needs for blocks of these lengths, at any file offset."""
    return ((sum(lengths) + CRC_BYTES * len(lengths)) // DISK_PAGE + 2) * DISK_PAGE


def read_direct(
    root: Path,
    header: ShardHeader,
    first: int,
    lengths: Sequence[int],
    buffer: memoryview,
    files: FileOps,
) -> list[memoryview]:
    """Reads blocks with direct I/O, verifies them, and returns them as slices of `buffer`.

    The buffer must be page-aligned, and have the size from `direct_io_buffer_size`. Raises ShardCorruptError or
    OSError.
    """
    path = shard_path(root, header.data_id, header.position)
    page, offset_in_page = divmod(block_offset(first, header.block), DISK_PAGE)
    fd = files.open_direct(path)
    try:
        got = files.read(fd, [buffer], page * DISK_PAGE)
    finally:
        files.close(fd)
    blocks = []
    crcs = []
    offset = offset_in_page
    for length in lengths:
        crc_offset = offset + length
        blocks.append(buffer[offset:crc_offset])
        offset = crc_offset + CRC_BYTES
        crcs.append(buffer[crc_offset:offset])
    is_whole = got >= offset
    _check_blocks(path, header, first, blocks, b"".join(crcs) if is_whole else None)
    return blocks


def _check_blocks(
    path: Path, header: ShardHeader, first: int, blocks: Sequence[memoryview], crcs: bytes | None
) -> None:
    """Verifies blocks against their stored CRCs, which are None if the read was short."""
    if crcs is None:
        raise ShardCorruptError(f"{path.name}: shorter than its record says")
    computed = block_crcs(header, first, blocks)
    if computed != crcs:
        mismatch = next(offset for offset, byte in enumerate(computed) if byte != crcs[offset])
        number = first + mismatch // CRC_BYTES
        raise ShardCorruptError(f"{path.name}: block {number} fails its checksum")


def read_footer(
    root: Path, cluster: ClusterId, header: ShardHeader, stripes: int, files: FileOps
) -> Footer:
    """Returns the footer of a shard file after verifying its header. See `read_blocks` for errors."""
    path = shard_path(root, header.data_id, header.position)
    fd = _open(path, files)
    try:
        head = memoryview(bytearray(SHARD_HEADER_BYTES))
        files.read(fd, [head], 0)
        size = os.fstat(fd).st_size
        tail = memoryview(bytearray(min(size, TRAILER_BYTES + stripes * DIGEST_BYTES)))
        _fill(fd, [tail], size - len(tail), files)
        check_header(bytes(head), header, cluster)
        footer = unpack_footer(bytes(tail), header.data_id)
    except ShardFormatError as error:
        raise ShardCorruptError(f"{path.name}: {error}") from error
    finally:
        files.close(fd)
    return footer


def _open(path: Path, files: FileOps) -> int:
    try:
        return files.open_read(path)
    except FileNotFoundError as error:
        raise ShardMissingError(path.name) from error


def list_directory(root: Path, number: int) -> Iterator[tuple[DataId, int, Path]]:
    """Yields (data id, position, path) for each shard file in one fan-out directory.

    Unfinished repairs, whose paths end in REPAIR_SUFFIX, are included. Other files are ignored.
    """
    directory = root / "shards" / f"{number:02x}"
    with os.scandir(directory) as entries:
        for entry in entries:
            name, _, position = entry.name.removesuffix(REPAIR_SUFFIX).partition(".")
            try:
                yield DataId(bytes.fromhex(name)), int(position), directory / entry.name
            except ValueError:
                continue


def skip_empty_directories(root: Path, first: int) -> int:
    """Returns the first fan-out directory from `first` on that has a shard or is unreadable, or else FANOUT."""
    for number in range(first, FANOUT):
        try:
            if next(list_directory(root, number), None) is not None:
                return number
        except OSError:
            return number
    return FANOUT


class FoundShard(msgspec.Struct, frozen=True):
    """The identity and condition of a shard file, read from the file alone."""

    header: ShardHeader
    payload_bytes: int
    corruption: str  # describes the corruption, or is empty if the blocks are intact


def verify_unknown_shard(
    root: Path, cluster: ClusterId, path: Path, files: FileOps
) -> FoundShard | None:
    """Reads and verifies a shard file that has no index row. Returns None if the file is incomplete.

    All blocks are verified, because after a power failure the end of a file may be present while earlier parts are not.
    They are read from the disk, because after a failed fsync the page cache may hold data that the disk lacks. Raises
    OSError.
    """
    files.evict(path)
    try:
        header, payload_bytes = read_shard_identity(path, cluster, files)
    except ShardFormatError:
        return None
    blocks, rest = divmod(payload_bytes, header.block)
    lengths = [header.block] * blocks
    if rest:
        lengths.append(rest)
    try:
        for first in range(0, len(lengths), _BLOCKS_AT_A_TIME):
            read_blocks(root, header, first, lengths[first : first + _BLOCKS_AT_A_TIME], files)
    except ShardCorruptError as error:
        return FoundShard(header, payload_bytes, str(error))
    return FoundShard(header, payload_bytes, "")


def is_incomplete(path: Path, cluster: ClusterId, files: FileOps) -> bool:
    """Returns whether a shard file is missing, or is only the beginning of one. Raises OSError."""
    try:
        read_shard_identity(path, cluster, files)
    except FileNotFoundError, ShardFormatError:
        return True
    return False


def read_shard_identity(path: Path, cluster: ClusterId, files: FileOps) -> tuple[ShardHeader, int]:
    """Returns the header and the payload size of a shard file. Raises ShardFormatError or OSError."""
    fd = files.open_read(path)
    try:
        return _read_identity(fd, path.stat().st_size, cluster, files)
    finally:
        files.close(fd)


def _read_identity(
    fd: int, size: int, cluster: ClusterId, files: FileOps
) -> tuple[ShardHeader, int]:
    """Does the work of `read_shard_identity` on an open file of `size` bytes.

    A file consists of the header, the blocks with their CRCs, the owner's key, and the footer. The trailer at its very
    end gives the length of the footer, and the footer that of the blocks, which locates the owner.
    """

    def read(start: int, stop: int) -> bytes:
        data = bytearray(max(0, stop - start))
        _fill(fd, [data], start, files)
        return bytes(data)

    if size < SHARD_HEADER_BYTES + TRAILER_BYTES:
        raise ShardFormatError("the shard has no footer")
    head = read(0, SHARD_HEADER_BYTES)
    header = unpack_header(head)
    footer_at = max(0, size - footer_bytes(read(size - TRAILER_BYTES, size)))
    payload_bytes = unpack_footer(read(footer_at, size), header.data_id).payload_bytes
    blocks = -(-payload_bytes // header.block)
    owner_at = SHARD_HEADER_BYTES + payload_bytes + blocks * CRC_BYTES
    owner = unpack_owner(read(owner_at, footer_at), header.data_id)
    header = replace(header, owner=owner)
    check_header(head, header, cluster)
    return header, payload_bytes
