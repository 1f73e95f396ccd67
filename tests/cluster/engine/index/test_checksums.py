"""Compares the verification of pages and frames with the algorithm in section 4.2 of SQLite's file format."""

import random
import struct

import pytest

from cluster.engine.index.file_format.log_frames import FRAME_BYTES, is_valid_header, parse_frames
from cluster.engine.index.file_format.page_checksums import find_mismatches
from cluster.engine.index.sqlite import PAGE_BYTES

MAGIC_NUMBERS = {"<": 0x377F0682, ">": 0x377F0683}
SALT = b"saltsalt"


def checksum(data, order="<", previous=(0, 0)):
    first, second = previous
    for even, odd in struct.iter_unpack(f"{order}II", data):
        first = (first + even + second) % 2**32
        second = (second + odd + first) % 2**32
    return first, second


def make_log(order, count):
    """Returns the header and the frames of a log whose checksums take their words in this byte order."""
    rng = random.Random(1)
    header = struct.pack(">IIII8s", MAGIC_NUMBERS[order], 3007000, PAGE_BYTES, 0, SALT)
    latest = checksum(header, order)
    header += struct.pack(">II", *latest)
    frames = b""
    for number in range(1, count + 1):
        start = struct.pack(">II", number, 0)
        page = rng.randbytes(PAGE_BYTES)
        latest = checksum(start + page, order, latest)
        frames += start + SALT + struct.pack(">II", *latest) + page
    return header, frames


def flip(data, offset):
    return data[:offset] + bytes([data[offset] ^ 0x80]) + data[offset + 1 :]


@pytest.mark.parametrize("offset", [0, PAGE_BYTES - 9, PAGE_BYTES - 1])
def test_only_the_damaged_pages_are_found(offset):
    content = random.Random(1).randbytes(PAGE_BYTES - 8)
    intact = content + struct.pack("<II", *checksum(content))
    damaged = flip(intact, offset)
    pages = [damaged, intact, bytes(PAGE_BYTES), damaged, damaged[:100]]
    assert find_mismatches(b"".join(pages)) == [0, 3 * PAGE_BYTES]
    assert find_mismatches(damaged) == [0]
    assert find_mismatches(damaged[:100]) == find_mismatches(b"") == []


@pytest.mark.parametrize("order", MAGIC_NUMBERS)
@pytest.mark.parametrize(
    ("offset", "invalid"), [(0, [1]), (7, [1]), (16, [1, 2]), (24, [1]), (FRAME_BYTES - 1, [1])]
)
def test_only_the_damaged_frames_are_invalid(order, offset, invalid):
    header, frames = make_log(order, 4)
    parsed = list(parse_frames(header, flip(frames, FRAME_BYTES + offset), 0))
    assert len(parsed) == 4
    assert [frame.number for frame in parsed if not frame.is_valid] == invalid


@pytest.mark.parametrize("order", MAGIC_NUMBERS)
def test_every_byte_of_the_header_of_a_log_is_verified(order):
    header, _ = make_log(order, 0)
    assert is_valid_header(header)
    assert not any(is_valid_header(flip(header, offset)) for offset in range(len(header)))
