"""Rotates the shards of a body over its positions, so that every drive holds data and serves reads (ADR 91).

With the rotation r, shard i of the code is at position (i + r) mod n. The name of the body's codec ends in "@r" unless
r is 0. Records and shard files have that name, and only code that encodes or decodes needs to know what it means.
"""

import xxhash

_MARK = "@"


def rotate_codec(codec: str, key: bytes, part_number: int, n: int) -> str:
    """Returns the name of the codec for a new body with n shards, including its rotation.

    The rotation follows from the object's key, and advances by one for each part. `part_number` counts from 1. The name
    is stored with the body, so a later version may choose differently.
    """
    rotation = (xxhash.xxh32_intdigest(key) + part_number - 1) % n
    return f"{codec}{_MARK}{rotation}" if rotation else codec


def split_codec(name: str) -> tuple[str, int]:
    """Returns the name of a codec without its rotation, and the rotation, which is 0 if the name has none."""
    codec, _, rotation = name.partition(_MARK)
    return (codec, int(rotation)) if rotation.isdecimal() else (name, 0)


def shard_positions(codec: str, n: int) -> tuple[int, ...]:
    """Returns the positions of a body's data shards in their order, followed by those of its parity shards."""
    first = split_codec(codec)[1] % n
    return (*range(first, n), *range(first))
