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


def _double(element: int, _step: int) -> int:
    """Multiplies an element of the field by 2, which generates all others."""
    shifted = element << 1
    return shifted ^ _POLYNOMIAL if shifted > _ORDER else shifted


_POWERS = [*accumulate(range(_ORDER - 1), _double, initial=1)]
_LOGARITHMS = {power: exponent for exponent, power in enumerate(_POWERS)}


def interpolate_shard(known: Mapping[int, bytes], wanted: int) -> bytes:
    """Returns a shard, given as many shards of equal length as the code has data shards, by their numbers."""
    if wanted in known:
        return known[wanted]
    return reduce(
        strxor, map(bytes.translate, known.values(), _weights((*known,), wanted), strict=False)
    )


@lru_cache(maxsize=1024)
def _weights(known: tuple[int, ...], wanted: int) -> list[bytes]:
    """Returns a table for each known shard, which multiplies a byte by the shard's Lagrange coefficient."""
    tables = []
    for number in known:
        exponent = sum(
            _LOGARITHMS[wanted ^ other] - _LOGARITHMS[number ^ other]
            for other in known
            if other != number
        )
        tables.append(_products(exponent % _ORDER))
    return tables


@cache
def _products(exponent: int) -> bytes:
    """Returns the table for `bytes.translate` that multiplies by 2 to the power of `exponent`."""
    products = (_POWERS[(_LOGARITHMS[factor] + exponent) % _ORDER] for factor in range(1, 256))
    return bytes([0, *products])
