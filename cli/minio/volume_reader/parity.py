"""Computes one shard of MinIO's Reed-Solomon code from others.

The bytes of shard number x are the values at x of polynomials over GF(256), so Lagrange's formula yields any shard.
The codes of PyECLib have other matrices. The work on the data is a table lookup and an XOR, both of which run in C.
"""

from collections.abc import Mapping
from functools import cache, lru_cache, reduce
from itertools import accumulate

from Crypto.Util.strxor import strxor

_POLYNOMIAL = 0x11D
_ORDER = 255
_POWERS = [
    *accumulate(range(_ORDER - 1), lambda x, _: (x << 1) ^ (_POLYNOMIAL * (x >> 7)), initial=1)
]
_LOGARITHMS = {power: exponent for exponent, power in enumerate(_POWERS)}


def interpolate_shard(known: Mapping[int, bytes], wanted: int) -> bytes:
    """Returns a shard, given as many shards of equal length as the code has data shards, by their numbers."""
    if wanted in known:
        return known[wanted]
    return reduce(strxor, map(bytes.translate, known.values(), _weights((*known,), wanted)))


@lru_cache(maxsize=1024)
def _weights(known: tuple[int, ...], wanted: int) -> list[bytes]:
    exponents = (
        sum(_LOGARITHMS[wanted ^ other] - _LOGARITHMS[one ^ other] for other in {*known} - {one})
        for one in known
    )
    return [_products(exponent % _ORDER) for exponent in exponents]


@cache
def _products(exponent: int) -> bytes:
    return bytes(x and _POWERS[(_LOGARITHMS[x] + exponent) % _ORDER] for x in range(256))
