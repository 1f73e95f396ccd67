"""Reads and verifies the data of a version. Everything here blocks, and holds one block of it in memory."""

import hashlib
import os
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import accumulate, islice, pairwise
from pathlib import Path
from typing import BinaryIO, NamedTuple

import attrs

from cli.minio.volume_reader.files import open_regular
from cli.minio.volume_reader.gaps import GAP_DATA, GAP_ETAG, GapError, as_gap
from cli.minio.volume_reader.highwayhash import HIGHWAY_BYTES, highway_hash
from cli.minio.volume_reader.parity import interpolate_shard
from cli.minio.volume_reader.xl_meta import XlLayout

_PIECE_BYTES = 1 << 20


class HeldShard(NamedTuple):
    """A shard by its number, with its drive, and with its offset in xl.meta if it is there."""

    number: int
    drive: Path
    inline_at: int | None


@attrs.frozen
class PlainData:
    """The data of an object in file-system mode, which has no checksum but the ETag."""

    drive: Path
    path: str
    part_sizes: Sequence[int]

    def read(self, span: range) -> Generator[bytes]:
        """Yields these bytes. Raises GapError."""
        with as_gap():
            if (file := open_regular(self.drive, self.path)) is None:
                raise GapError(GAP_DATA)
            with file:
                for offset in span[::_PIECE_BYTES]:
                    yield _read_exactly(file, min(_PIECE_BYTES, span.stop - offset), offset)


@attrs.frozen
class StripedData:
    """The data of a version in shards, below the directory `path`. A single drive has one data shard and no parity.

    A block is compared with one more shard if there is one, and its checksums then settle a disagreement. With
    `hashes_all`, they are always verified, which is slow.
    """

    path: str
    layout: XlLayout
    shards: Sequence[HeldShard]
    hashes_all: bool = False

    @property
    def part_sizes(self) -> Sequence[int]:
        """The sizes of the parts in which it was uploaded."""
        return self.layout.part_sizes

    def read(self, span: range) -> Generator[bytes]:
        """Yields these bytes. Raises GapError."""
        step = self.layout.block_bytes
        stop = 0
        for number, size in zip(self.layout.part_numbers, self.part_sizes, strict=True):
            start = stop
            stop += size
            if not span or span.stop <= start:
                return
            if stop <= span.start:
                continue
            first = max(span.start - start, 0)
            end = min(span.stop - start, size)
            with ExitStack() as files:
                part = _PartReader(self, number, files)
                for offset in range(first - first % step, end, step):
                    block = part.block(offset // step, min(step, size - offset))
                    yield block[max(first - offset, 0) : end - offset]

    def with_checksums(self) -> StripedData:
        """Returns the same data with `hashes_all`."""
        return attrs.evolve(self, hashes_all=True)

    def verified(self, etag: str, checkpoint: Callable[[], None] = lambda: None) -> StripedData:
        """Returns a way to read the data that the ETag, or else the checksums, have confirmed. Raises GapError.

        `checkpoint` is called for each block, and may raise an exception.
        """
        etags = self.etags(checkpoint)
        if etag in etags:
            return self
        careful = self.with_checksums()
        confirmed = careful.etags(checkpoint)
        # The checksums cover each shard, but not its place among the others.
        if etag not in confirmed and self.layout.data_shards > 1:
            raise GapError(GAP_ETAG)
        return self if confirmed == etags else careful

    def etags(self, checkpoint: Callable[[], None]) -> tuple[str, str]:
        """Returns the ETags that the data would have after a PUT and after a multipart upload. Raises GapError."""
        md5s = []
        for start, stop in pairwise(accumulate(self.part_sizes, initial=0)):
            digest = hashlib.md5(usedforsecurity=False)
            with closing(self.read(range(start, stop))) as pieces:
                for piece in pieces:
                    checkpoint()
                    digest.update(piece)
            md5s.append(digest.digest())
        joined = b"".join(md5s)
        return joined.hex(), f"{hashlib.md5(joined, usedforsecurity=False).hexdigest()}-{len(md5s)}"


class _PartReader:
    """Reads the blocks of one part from its shards. `stack` closes the files that it opens."""

    def __init__(self, data: StripedData, number: int, stack: ExitStack) -> None:
        self._data = data
        self._stack = stack
        self._path = f"{data.path}/{data.layout.directory}/part.{number}"
        self._needed = data.layout.data_shards
        self._shards = [*data.shards]  # those that have failed come last
        self._files: dict[HeldShard, tuple[BinaryIO, int]] = {}  # with the offset of the shard
        self._gap = GAP_DATA

    def block(self, index: int, size: int) -> bytes:
        """Returns the block with this index, which has `size` bytes. Raises GapError if too few shards are intact."""
        needed = self._needed
        hashes = self._data.hashes_all
        count = needed if hashes else needed + 1  # a spare piece takes the place of the checksums
        known = dict(islice(self._pieces(index, size, hashes=hashes), count))
        if len(known) > needed:
            number, spare = known.popitem()
            if interpolate_shard(known, number) != spare:
                known = dict(islice(self._pieces(index, size, hashes=True), needed))
        if len(known) < needed:
            raise GapError(self._gap)
        return b"".join(interpolate_shard(known, number) for number in range(needed))[:size]

    def _pieces(self, index: int, size: int, *, hashes: bool) -> Iterator[tuple[int, bytes]]:
        """Yields the number of each shard that can be read, and its piece of a block."""
        stride = HIGHWAY_BYTES + self._piece_bytes(self._data.layout.block_bytes)
        for shard in [*self._shards]:
            try:
                yield shard.number, self._piece(shard, index * stride, size, hashes=hashes)
            except GapError as error:
                self._gap = str(error)
                self._shards.remove(shard)
                self._shards.append(shard)

    def _piece(self, shard: HeldShard, offset: int, size: int, *, hashes: bool) -> bytes:
        """Reads a shard's piece of a block, whose checksum is at `offset`, and verifies it if `hashes` is set."""
        with as_gap(GAP_DATA):
            file, start = self._files.get(shard) or self._open(shard)
            piece = _read_exactly(file, self._piece_bytes(size), start + offset + HIGHWAY_BYTES)
            if hashes and highway_hash(piece) != _read_exactly(file, HIGHWAY_BYTES, start + offset):
                raise GapError(GAP_DATA)
        return piece

    def _piece_bytes(self, block_bytes: int) -> int:
        """Returns how much of a block each shard holds, which is rounded up."""
        return (block_bytes + self._needed - 1) // self._needed

    def _open(self, shard: HeldShard) -> tuple[BinaryIO, int]:
        """Opens a shard, and returns its file and its offset in that. Raises GapError."""
        # The metadata has a flag for inline data, but some releases lose it when they copy an object onto itself.
        file = open_regular(shard.drive, self._path)
        start = 0
        if file is None and shard.inline_at is not None:
            file = open_regular(shard.drive, f"{self._data.path}/xl.meta")
            start = shard.inline_at
        if file is None:
            raise GapError(GAP_DATA)
        self._files[shard] = self._stack.enter_context(file), start
        return self._files[shard]


def _read_exactly(file: BinaryIO, size: int, offset: int) -> bytes:
    if os.fstat(file.fileno()).st_size < offset + size:
        raise GapError(GAP_DATA)
    data = os.pread(file.fileno(), size, offset)
    if len(data) < size:
        raise GapError(GAP_DATA)
    return data
