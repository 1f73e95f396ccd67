"""Reed-Solomon coding by liberasurecode (PyECLib), without its fragment headers.

liberasurecode puts 80 bytes in front of every fragment. They are not part of the shard format, so they are stripped
after encoding and put back before decoding. Decoding with another matrix gives wrong bytes without an error: therefore
the code's identity stands in the layout, in every record and in every shard header. The code is systematic: the first k
blocks are the data, and a read that has them all decodes nothing. PyECLib holds the GIL while it codes: callers pass
one stripe at a time.
"""

import functools
from collections.abc import Mapping, Sequence

from pyeclib.ec_iface import ECDriver, ECDriverError

from cluster.base.errors import CorruptError

CODEC = "isa_l_rs_cauchy/8"
_HEADER_BYTES = 80


class Codec:
    """Codes stripes of k blocks into n. One codec serves all bodies of a profile."""

    def __init__(self, k: int, m: int, identity: str = CODEC) -> None:
        if identity != CODEC:
            raise CorruptError(f"this node does not know the code {identity!r}, only {CODEC!r}")
        self.k, self.m, self.n = k, m, k + m
        self._driver = ECDriver(k=k, m=m, ec_type="isa_l_rs_cauchy") if m else None
        self._headers: dict[int, list[bytes]] = {}  # by length of a block

    def parity(self, plaintext: bytes) -> list[memoryview]:
        """The m parity blocks of a stripe; `plaintext` is k blocks of equal length, padding included."""
        if self._driver is None:
            return []
        assert len(plaintext) % self.k == 0
        fragments = self._driver.encode(plaintext)
        self._keep_headers(len(plaintext) // self.k, fragments)
        return [memoryview(fragment)[_HEADER_BYTES:] for fragment in fragments[self.k :]]

    def decode(self, blocks: Mapping[int, memoryview], length: int) -> list[memoryview]:
        """The k data blocks, from any k blocks of a stripe (position -> block of `length` bytes).

        Raises CorruptError with fewer than k blocks.
        """
        missing = [position for position in range(self.k) if position not in blocks]
        found = dict(zip(missing, self.rebuild(blocks, length, missing), strict=True))
        return [found[p] if p in found else blocks[p] for p in range(self.k)]

    def rebuild(
        self, blocks: Mapping[int, memoryview], length: int, missing: Sequence[int]
    ) -> list[memoryview]:
        """Computes the missing blocks of a stripe, and no others, from any k blocks. Raises like decode."""
        if len(blocks) < self.k:
            raise CorruptError(f"{len(blocks)} of {self.k} needed blocks are readable")
        if not missing:
            return []
        assert self._driver is not None
        headers = self._headers_for(length)
        chosen = sorted(blocks)[: self.k]
        fragments = [b"".join((headers[position], blocks[position])) for position in chosen]
        try:
            rebuilt = self._driver.reconstruct(fragments, sorted(missing))
        except ECDriverError as error:
            raise CorruptError(f"the stripe cannot be decoded: {error}") from error
        found = dict(zip(sorted(missing), rebuilt, strict=True))
        return [memoryview(found[position])[_HEADER_BYTES:] for position in missing]

    def _headers_for(self, length: int) -> list[bytes]:
        known = self._headers.get(length)
        if known is None:
            assert self._driver is not None
            known = self._keep_headers(length, self._driver.encode(bytes(length * self.k)))
        return known

    def _keep_headers(self, length: int, fragments: Sequence[bytes]) -> list[bytes]:
        known = self._headers.get(length)
        if known is None:
            if len(self._headers) >= 64:  # the last stripe of a body has any length
                self._headers.clear()
            known = self._headers[length] = [
                bytes(fragment[:_HEADER_BYTES]) for fragment in fragments
            ]
        return known


@functools.lru_cache(maxsize=64)
def codec_for(k: int, m: int, identity: str = CODEC) -> Codec:
    """The codec of a profile. A new one costs a few milliseconds."""
    return Codec(k, m, identity)
