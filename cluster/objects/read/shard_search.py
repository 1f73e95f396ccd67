"""Searches for k shards that yield the right plaintext, because a block can be wrong although it passes its CRC.

Only the digest of a stripe shows that, and it does not say which block is to blame. Reads, repairs and `salvage` all
use this search.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import batched, combinations

import msgspec

from cluster.base.runtime import Runtime
from cluster.erasure.codec import codec_for
from cluster.objects.read.piece import Piece, Plain, assemble

type Shard = tuple[int, Sequence[memoryview]]  # a position, and its blocks of a piece
type Choice = Mapping[int, Sequence[memoryview]]  # k of these

_CHOICES_PER_JOB = 32  # a job in a thread cannot be cancelled, and a wide code has 184,756 choices


class Match(msgspec.Struct, frozen=True):
    """A choice of shards, with the plaintext and the stripe digests that it yields."""

    choice: Choice
    plain: Plain
    digests: bytes


def list_choices(shards: Iterable[Shard], k: int) -> Iterator[Choice]:
    """Yields every choice of k shards, and takes a further shard only when the earlier ones have no choice left.

    So the first k + 1 choices suffice to leave out any one wrong shard, and the first (k + 2)(k + 1) / 2 any two.
    """
    earlier: list[Shard] = []
    for shard in shards:
        for others in combinations(earlier, k - 1):
            yield dict([*others, shard])
        earlier.append(shard)


def find_match(piece: Piece, choices: Iterable[Choice], digests: bytes | None) -> Match | None:
    """Returns the first choice that yields the right plaintext, or None. It may take long.

    `digests` are those of all stripes of the part. Without them, only a whole part can be verified. For any other
    piece, the first choice is returned, and the caller must compare the digests of all pieces with their root.
    """
    is_verifiable = digests is not None or piece.is_whole
    for choice in choices:
        plain, computed = assemble(piece, choice)
        if not is_verifiable or piece.is_right(computed, digests):
            return Match(choice, plain, computed)
    return None


async def search_in_threads(
    runtime: Runtime, piece: Piece, choices: Iterable[Choice], digests: bytes | None
) -> Match | None:
    """Like `find_match`, but does not block."""
    for batch in batched(choices, _CHOICES_PER_JOB, strict=False):
        match = await runtime.offload(partial(find_match, piece, batch, digests))
        if match is not None:
            return match
    return None


def find_deviating(piece: Piece, shards: Iterable[Shard], choice: Choice) -> list[int]:
    """Returns the positions of the shards whose blocks differ from those that the chosen shards imply."""
    part = piece.part
    codec = codec_for(part.k, part.m, part.codec)
    others = {position: blocks for position, blocks in shards if position not in choice}
    deviating: set[int] = set()
    for index, length in enumerate(piece.shape.block_lengths(piece.run.start, piece.run.stop)):
        stripe = {position: blocks[index] for position, blocks in choice.items()}
        implied = codec.rebuild(stripe, length, list(others))
        for (position, blocks), block in zip(others.items(), implied, strict=True):
            if blocks[index] != block:
                deviating.add(position)
    return sorted(deviating)
