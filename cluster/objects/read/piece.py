"""A run of stripes of one body, and how the blocks of k shards become its plaintext. Performs no I/O."""

from collections.abc import Mapping, Sequence

import msgspec
import xxhash
from msgspec.structs import replace

from cluster.base.ids import RowKey
from cluster.base.path_sizes import SMALL_WORK
from cluster.erasure.codec import codec_for
from cluster.erasure.geometry import Geometry
from cluster.erasure.rotation import shard_positions
from cluster.erasure.shard_format import DIGEST_BYTES, ShardHeader, digest_root, stripe_digest
from cluster.register.records import Part

# For each stripe, the k blocks of its plaintext. A ChunkBuffer that needed no decoding is a single entry instead.
Plain = list[list[memoryview]]


class Piece(msgspec.Struct, frozen=True):
    """A run of stripes of one part, and the requested byte range [low, high) of that part."""

    part: Part
    shape: Geometry
    run: range  # stripes
    low: int
    high: int

    @property
    def held_bytes(self) -> int:
        """The bytes to reserve. Unless the piece is small, this is rounded up to whole stripes for buffer reuse."""
        size = self.stop - self.run.start * self.shape.stripe_bytes
        return size if size <= SMALL_WORK else len(self.run) * self.shape.stripe_bytes

    @property
    def is_whole(self) -> bool:
        """Whether the piece is the whole part, so that the digest root in the record suffices to verify it."""
        return self.run == range(self.shape.stripes)

    @property
    def stop(self) -> int:
        """The offset in the part at which the piece's last stripe ends."""
        return min(self.run.stop * self.shape.stripe_bytes, self.shape.size)

    @property
    def positions(self) -> Sequence[int]:
        """The positions of the part's shards, beginning with the k that need no decoding."""
        return shard_positions(self.part.codec, self.part.k + self.part.m)

    def split(self, stripes: int) -> tuple[Piece, Piece | None]:
        """Returns up to `stripes` stripes from the first chunk of the piece, and the remainder or None."""
        per_chunk = self.shape.stripes_per_chunk
        stripes = min(stripes, per_chunk - self.run.start % per_chunk)
        if len(self.run) <= stripes:
            return self, None
        return replace(self, run=self.run[:stripes]), replace(self, run=self.run[stripes:])

    def last(self, size: int) -> Piece:
        """Returns the piece that covers only the last `size` requested bytes."""
        low = min(self.high, self.stop) - size
        return replace(self, low=low, run=range(low // self.shape.stripe_bytes, self.run.stop))

    def shard(self, owner: RowKey, position: int) -> ShardHeader:
        """Returns the header that identifies the part's shard at a position."""
        part = self.part
        return ShardHeader(
            data_id=part.data_id,
            owner=owner,
            position=position,
            k=part.k,
            m=part.m,
            block=part.block,
            codec=part.codec,
        )

    def is_right(self, computed: bytes, digests: bytes | None) -> bool:
        """Returns whether the computed stripe digests `computed` are correct.

        `digests` are the digests of all stripes of the part. They may be None only if the piece is the whole part.
        """
        if digests is None:
            return digest_root(computed) == self.part.digest_root
        return computed == digests[DIGEST_BYTES * self.run.start : DIGEST_BYTES * self.run.stop]


def assemble(piece: Piece, shards: Mapping[int, Sequence[memoryview]]) -> tuple[Plain, bytes]:
    """Decodes the blocks of k positions. Returns the plaintext and its stripe digests, which the caller must verify."""
    part = piece.part
    codec = codec_for(part.k, part.m, part.codec)
    stripes: Plain = []
    digests: list[bytes] = []
    for stripe, blocks in zip(piece.run, zip(*shards.values(), strict=True), strict=True):
        start, stop = piece.shape.stripe_range(stripe)
        data = codec.decode(dict(zip(shards, blocks, strict=True)), len(blocks[0]))
        stripes.append(_cut(data, stop - start))
        digests.append(_digest(stripes[-1]))
    return stripes, b"".join(digests)


def decode_small(piece: Piece, shards: Mapping[int, bytes]) -> Plain | None:
    """Returns the verified plaintext of a part of one stripe, or None if these shards are too few or wrong."""
    part = piece.part
    length = piece.shape.block_bytes(0)
    usable = [
        position for position in range(part.k + part.m) if len(shards.get(position, b"")) == length
    ]
    if len(usable) < part.k or piece.shape.stripes != 1:
        return None
    plain, digests = assemble(
        piece, {position: [memoryview(shards[position])] for position in usable[: part.k]}
    )
    return plain if piece.is_right(digests, None) else None


def digest_plaintext(piece: Piece, padded: memoryview) -> tuple[Plain, bytes]:
    """Like `assemble`, for stripes that are already in order in one buffer."""
    step = piece.shape.stripe_bytes
    plain = padded[: piece.stop - piece.run.start * step]
    digests = [stripe_digest(plain[start : start + step]) for start in range(0, len(plain), step)]
    return [[plain]], b"".join(digests)


def _cut(blocks: Sequence[memoryview], size: int) -> list[memoryview]:
    """Returns the first `size` bytes of the blocks, which removes the padding of the last stripe."""
    pieces: list[memoryview] = []
    for block in blocks:
        pieces.append(block[:size])
        size -= len(pieces[-1])
    return pieces


def _digest(pieces: Sequence[memoryview]) -> bytes:
    digest = xxhash.xxh3_128()
    for piece in pieces:
        digest.update(piece)
    return digest.digest()
