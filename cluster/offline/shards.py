"""Decodes the parts of objects from the shards on any available drives, one stripe at a time. All I/O blocks."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import combinations, islice

from cluster.base.errors import CorruptError
from cluster.base.ids import RowKey
from cluster.drives.drive import DriveError
from cluster.engine.local.file_ops import FileOps
from cluster.engine.local.shards.files import read_blocks, read_footer
from cluster.engine.local.shards.stage import is_row_shard
from cluster.erasure.geometry import Geometry
from cluster.erasure.shard_format import digest_root
from cluster.layout.document import Layout
from cluster.objects.read.chunk_read import MOST_COMBINATIONS, Piece, assemble
from cluster.offline.drives import OfflineDrive
from cluster.register.partitions import partition_of
from cluster.register.records import Part

_Blocks = dict[int, list[memoryview]]  # of one stripe, by position


class OfflineShards:
    """The shards on the available drives, including drives that no longer hold a position.

    A shard from any drive is safe to use, because shard names are never reused (I6) and every block has a checksum.
    """

    def __init__(self, layout: Layout, drives: Sequence[OfflineDrive]) -> None:
        self._layout, self._drives, self._files = layout, drives, FileOps()

    def read_part(self, owner: RowKey, part: Part) -> Iterator[memoryview]:
        """Yields the bytes of a part. `owner` is the row key of its object.

        Raises:
            CorruptError: A stripe has fewer than k intact blocks, or a digest does not match. This can happen after the
                last byte, so the caller must not trust any bytes until the iterator is exhausted.
        """
        shape = Geometry(size=part.size, k=part.k, block=part.block, chunk=self._layout.chunk)
        digests = self._read_digests(owner, Piece(part, shape, range(shape.stripes), 0, part.size))
        found = bytearray()
        for stripe in range(shape.stripes):
            piece = Piece(part, shape, range(stripe, stripe + 1), 0, part.size)
            plaintext, digest = self._decode(owner, piece, digests)
            found += digest
            yield from plaintext
        if digest_root(bytes(found)) != part.digest_root:
            raise CorruptError(f"part {part.number} does not match its checksum")

    def _decode(
        self, owner: RowKey, piece: Piece, digests: bytes | None
    ) -> tuple[list[memoryview], bytes]:
        """Returns the plaintext of a stripe and its digest. Parity is only read if the data blocks do not suffice."""
        part, blocks = piece.part, _Blocks()
        for position in piece.positions:
            block = self._read_block(owner, piece, position)
            if block is None:
                continue
            for others in islice(combinations(blocks, part.k - 1), MOST_COMBINATIONS):
                chosen = {other: blocks[other] for other in others} | {position: block}
                (plaintext,), digest = assemble(piece, chosen)
                if (digests is None and not piece.is_whole) or piece.is_right(digest, digests):
                    return plaintext, digest
            blocks[position] = block
        if len(blocks) >= part.k:
            raise CorruptError(f"part {part.number} does not match its checksum")
        raise CorruptError(f"only {len(blocks)} of the {part.k} needed shards are readable")

    def _read_block(self, owner: RowKey, piece: Piece, position: int) -> list[memoryview] | None:
        header, first = piece.shard(owner, position), piece.run.start
        lengths = [piece.shape.block_bytes(first)]
        for drive in self._holders(owner, piece.part, position):
            if drive.index is not None and is_row_shard(first, lengths):
                small = drive.index.small_shard(header.data_id, position)
                if small is not None and len(small) == lengths[0]:
                    return [memoryview(small)]
            with suppress(DriveError, OSError):
                return list(read_blocks(drive.path, header, first, lengths, self._files))
        return None

    def _read_digests(self, owner: RowKey, whole: Piece) -> bytes | None:
        """Returns the stripe digests from any intact footer, or None if there is none or the root digest suffices."""
        part, stripes = whole.part, whole.shape.stripes
        for position in range(part.k + part.m if stripes > 1 else 0):
            header = whole.shard(owner, position)
            for drive in self._holders(owner, part, position):
                with suppress(DriveError, OSError):
                    footer = read_footer(
                        drive.path, self._layout.origin, header, stripes, self._files
                    )
                    if digest_root(footer.digests) == part.digest_root:
                        return footer.digests
        return None

    def _holders(self, owner: RowKey, part: Part, position: int) -> list[OfflineDrive]:
        """Returns all drives, that of the position first. During a move, the shard may be on another."""
        layout = self._layout
        partition = layout.find_partition(partition_of(layout.masks, part.set_id, owner))
        positions = partition.positions if partition is not None else ()
        placed = positions[position].drive if position < len(positions) else None
        return sorted(self._drives, key=lambda one: one.drive != placed)
