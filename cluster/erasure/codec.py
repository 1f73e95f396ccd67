"""Reed-Solomon coding with liberasurecode (through PyECLib), without its fragment headers.

liberasurecode prefixes every fragment with an 80-byte header. That header is not part of the shard format, so it is
stripped after encoding and restored before decoding (ADR 3). Decoding with the wrong matrix silently produces wrong
bytes, so the layout, every record and every shard header store the identity of the code.

The code is systematic: k of the blocks are the data itself, and a read that has all of them decodes nothing. PyECLib
holds the GIL while it computes, so callers pass one stripe at a time.
"""

import functools
import sys
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from cluster.base.errors import CorruptError
from cluster.base.meters import CounterMeter
from cluster.erasure.rotation import shard_positions, split_codec

# PyECLib is installed only on Linux. Commands such as `apply` import this module on any system, but code nothing.
if TYPE_CHECKING or sys.platform == "linux":
    from pyeclib.ec_iface import ECDriver, ECDriverError

CODEC = "isa_l_rs_cauchy/8"
_HEADER_BYTES = 80
_MAX_CACHED_LENGTHS = 64  # the blocks of a body's last stripe can have any length

_ENCODED = CounterMeter(
    "erasure_encoded_bytes_total", "Bytes of object data for which parity was computed."
)
_RECONSTRUCTED = CounterMeter(
    "erasure_reconstructed_bytes_total",
    "Bytes that were reconstructed from other shards, for degraded reads and for repairs.",
)


class Codec:
    """An encoder and decoder for stripes of k data blocks and m parity blocks, shared by all bodies with that code.

    The code is ISA-L's Cauchy Reed-Solomon code over GF(2^8) (Blömer et al., "An XOR-Based Erasure-Resilient Coding
    Scheme", 1995). Use `codec_for` to get an instance.

    Attributes:
        data_positions: The positions of the data blocks, in the order of the plaintext.
        parity_positions: The positions of the blocks that `parity` returns.
    """

    def __init__(self, k: int, m: int, identity: str = CODEC) -> None:
        if split_codec(identity)[0] != CODEC:
            raise CorruptError(f"this node does not know the code {identity!r}, only {CODEC!r}")
        self.k = k
        self.m = m
        self.n = k + m
        positions = shard_positions(identity, self.n)
        self.data_positions = positions[:k]
        self.parity_positions = positions[k:]
        # liberasurecode numbers the fragments of a stripe without the rotation.
        self._fragment_at = {position: number for number, position in enumerate(positions)}
        self._driver = _driver_for(k, m) if m else None
        self._headers: dict[int, list[bytes]] = {}  # fragment headers by block length

    def parity(self, plaintext: bytes | memoryview) -> list[memoryview]:
        """Returns the m parity blocks of a stripe, in the order of `parity_positions`.

        `plaintext` is k blocks of equal length, including the padding. Each parity block has that length, too.
        """
        if self._driver is None:
            return []
        assert len(plaintext) % self.k == 0
        _ENCODED.add(len(plaintext))
        fragments = self._driver.encode(bytes(plaintext))
        self._keep_headers(len(plaintext) // self.k, fragments)
        return [memoryview(fragment)[_HEADER_BYTES:] for fragment in fragments[self.k :]]

    def decode(self, blocks: Mapping[int, memoryview], length: int) -> list[memoryview]:
        """Returns the k data blocks of a stripe, given any k of its blocks by position, each of `length` bytes.

        The blocks must have been verified, because a corrupt one yields wrong bytes and no error.

        Raises:
            CorruptError: There are fewer than k blocks, or they cannot be decoded.
        """
        missing = [position for position in self.data_positions if position not in blocks]
        if missing:
            rebuilt = self.rebuild(blocks, length, missing)
            blocks = {**blocks, **dict(zip(missing, rebuilt, strict=True))}
        return [blocks[position] for position in self.data_positions]

    def rebuild(
        self, blocks: Mapping[int, memoryview], length: int, missing: Sequence[int]
    ) -> list[memoryview]:
        """Returns the data or parity blocks at the `missing` positions, in that order.

        The other arguments and the errors are as in `decode`.
        """
        if len(blocks) < self.k:
            raise CorruptError(f"{len(blocks)} of {self.k} needed blocks are readable")
        if not missing:
            return []
        assert self._driver is not None
        _RECONSTRUCTED.add(length * len(missing))
        headers = self._headers_for(length)
        number_of = self._fragment_at.__getitem__
        chosen = sorted(blocks, key=number_of)[: self.k]
        wanted = sorted(map(number_of, missing))
        fragments = [
            b"".join((headers[number_of(position)], blocks[position])) for position in chosen
        ]
        try:
            rebuilt = self._driver.reconstruct(fragments, wanted)
        except ECDriverError as error:
            raise CorruptError(f"the stripe cannot be decoded: {error}") from error
        by_number = dict(zip(wanted, rebuilt, strict=True))
        return [memoryview(by_number[number_of(position)])[_HEADER_BYTES:] for position in missing]

    def _headers_for(self, length: int) -> list[bytes]:
        """Returns the fragment headers for blocks of `length` bytes. Encoding any stripe of that size yields them."""
        headers = self._headers.get(length)
        if headers is None:
            assert self._driver is not None
            headers = self._keep_headers(length, self._driver.encode(bytes(length * self.k)))
        return headers

    def _keep_headers(self, length: int, fragments: Sequence[bytes]) -> list[bytes]:
        headers = self._headers.get(length)
        if headers is None:
            if len(self._headers) >= _MAX_CACHED_LENGTHS:
                self._headers.clear()
            headers = [bytes(fragment[:_HEADER_BYTES]) for fragment in fragments]
            self._headers[length] = headers
        return headers


@functools.lru_cache(maxsize=64)
def _driver_for(k: int, m: int) -> ECDriver:
    """Creating a driver takes a few milliseconds, so all rotations of a code share one."""
    return ECDriver(k=k, m=m, ec_type="isa_l_rs_cauchy")


@functools.lru_cache(maxsize=64)
def codec_for(k: int, m: int, identity: str = CODEC) -> Codec:
    """Returns the cached codec for k data and m parity shards.

    `identity` is the name of the codec in a body's record or shard header, including its rotation. Raises CorruptError
    if it names a code that this version does not know.
    """
    return Codec(k, m, identity)
