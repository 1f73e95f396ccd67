"""Decodes the parts of objects from the shards on any available drives, one stripe at a time. All I/O blocks."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import CorruptError
from cluster.base.ids import RowKey
from cluster.base.presence import is_visible
from cluster.drives.drive import DriveError
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.shards.files import SET_ASIDE, read_blocks, read_footer
from cluster.engine.local.shards.stage import is_row_shard
from cluster.erasure.geometry import Geometry
from cluster.erasure.shard_format import ShardHeader, digest_root
from cluster.layout.document import Layout
from cluster.objects.read.piece import Piece
from cluster.objects.read.shard_search import Shard, find_match, list_choices
from cluster.offline.drives import OfflineDrive, OfflineDrives
from cluster.register.partitions import partition_of
from cluster.register.records import Part


class _WithSetAside(FileOps):
    """Also finds the shard files that a node has set aside."""

    def open_read(self, path: Path) -> int:
        if is_visible(path):
            return super().open_read(path)
        drive_root = path.parents[2]
        return super().open_read(drive_root / SET_ASIDE / path.name)


class OfflineShards:
    """The shards on the available drives, including drives that no longer hold a position.

    A shard from any drive is safe to use, because shard names are never reused (I6) and every block has a checksum.
    """

    def __init__(self, layout: Layout | None, drives: OfflineDrives) -> None:
        self._layout = layout
        self._drives = drives.drives
        self._files = _WithSetAside()
        self._origin = drives.origin if layout is None else layout.origin

    def read_unlisted(self, header: ShardHeader, payload_bytes: int) -> Iterator[memoryview]:
        """Like `read_part`, for a body whose record is lost. The arguments are from one of its shard files.

        The file does not give the size of the body, whose last stripe was padded by up to k - 1 bytes. So each size is
        tried, until that stripe matches its digest.
        """
        part = Part(
            number=1,
            size=header.k * payload_bytes,
            etag="",
            attributes=b"",
            data_id=header.data_id,
            intro=BALLOT_ZERO,
            codec=header.codec,
            reserved=0,
            k=header.k,
            m=header.m,
            block=header.block,
            staged=0,
            digest_root=b"",
        )
        whole = _whole(part)
        digests = next(self._list_digests(header.owner, whole), b"")
        for padding in range(header.k):
            whole = _whole(
                replace(part, size=part.size - padding, digest_root=digest_root(digests))
            )
            last_stripe = replace(whole, run=whole.run[-1:])
            with suppress(CorruptError):
                self._decode(header.owner, last_stripe, digests)
                break
        yield from self.read_part(header.owner, whole.part)

    def read_part(self, owner: RowKey, part: Part) -> Iterator[memoryview]:
        """Yields the bytes of a part. `owner` is the row key of its object.

        Raises:
            CorruptError: A stripe has fewer than k intact blocks, or a digest does not match. This can happen after the
                last byte, so the caller must not trust any bytes until the iterator is exhausted.
        """
        whole = _whole(part)
        computed = bytearray()
        digests = None
        if len(whole.run) > 1:  # for a single stripe, the root suffices
            listed = self._list_digests(owner, whole)
            digests = next(
                (candidate for candidate in listed if digest_root(candidate) == part.digest_root),
                None,
            )
        for stripe in whole.run:
            piece = replace(whole, run=range(stripe, stripe + 1))
            plaintext, digest = self._decode(owner, piece, digests)
            computed += digest
            yield from plaintext
        if digest_root(bytes(computed)) != part.digest_root:
            raise CorruptError(f"part {part.number} does not match its checksum")

    def _decode(
        self, owner: RowKey, piece: Piece, digests: bytes | None
    ) -> tuple[list[memoryview], bytes]:
        """Returns the plaintext of the one stripe in `piece`, and its digest. Raises CorruptError.

        `digests` are those of all stripes of the part, if a footer has them. Blocks are read one at a time, so parity
        is only read if the data blocks do not suffice.
        """
        part = piece.part
        readable = 0

        def read_shards() -> Iterator[Shard]:
            nonlocal readable
            for position in piece.positions:
                if (block := self._read_block(owner, piece, position)) is not None:
                    readable += 1
                    yield position, block

        match = find_match(piece, list_choices(read_shards(), part.k), digests)
        if match is not None:
            (plaintext,) = match.plain
            return plaintext, match.digests
        if readable >= part.k:
            raise CorruptError(f"part {part.number} does not match its checksum")
        raise CorruptError(f"only {readable} of the {part.k} needed shards are readable")

    def _read_block(self, owner: RowKey, piece: Piece, position: int) -> list[memoryview] | None:
        """Returns the block of a stripe at a position, from any drive's index or files, or None if none is intact."""
        header = piece.shard(owner, position)
        first = piece.run.start
        lengths = [piece.shape.block_bytes(first)]
        for drive in self._holders(owner, piece.part, position):
            if drive.index is not None and is_row_shard(first, lengths):
                small = drive.index.small_shard(header.data_id, position)
                if small is not None and len(small) == lengths[0]:
                    return [memoryview(small)]
            with suppress(DriveError, OSError):
                return list(read_blocks(drive.path, header, first, lengths, self._files))
        return None

    def _list_digests(self, owner: RowKey, whole: Piece) -> Iterator[bytes]:
        """Yields the stripe digests from each intact footer."""
        for position in range(whole.part.k + whole.part.m):
            header = whole.shard(owner, position)
            for drive in self._holders(owner, whole.part, position):
                with suppress(DriveError, OSError):
                    yield read_footer(
                        drive.path, self._origin, header, len(whole.run), self._files
                    ).digests

    def _holders(self, owner: RowKey, part: Part, position: int) -> list[OfflineDrive]:
        """Returns all drives, that of the position first. During a move, the shard may be on another."""
        layout = self._layout
        if layout is None:
            return list(self._drives)
        partition = layout.find_partition(partition_of(layout.mask, owner))
        positions = partition.positions if partition is not None else ()
        placed = positions[position].drive if position < len(positions) else None
        return sorted(self._drives, key=lambda drive: drive.drive != placed)


def _whole(part: Part) -> Piece:
    """Returns the piece that covers all stripes of a part."""
    shape = Geometry(size=part.size, k=part.k, block=part.block, chunk=0)
    return Piece(part, shape, range(shape.stripes), 0, part.size)
