"""Verifies the frames of a write-ahead log, and tells the traces of a crash from damage (ADR 18). Pure.

SQLite takes the first frame that fails its checksum for the end of the log. That is right after a crash, which can tear
only the last transaction. But if another transaction has begun after that of the bad frame, the frame had been synced
and was damaged later (Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", 2018, 3.3.3).

The format is in section 4 of https://sqlite.org/fileformat2.html.
"""

import struct
from array import array
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from cluster.engine.index.file_format.page_checksums import find_broken_links
from cluster.engine.index.sqlite import PAGE_BYTES

_HEADER = struct.Struct(">I12x8sII")  # the magic number, the salt and the checksum
_FRAME = struct.Struct(">II8sII")  # the page, the size after a commit, the salt and the checksum
_LITTLE_ENDIAN = 0x377F0682
_BIG_ENDIAN = 0x377F0683
HEADER_BYTES = _HEADER.size
FRAME_BYTES = _FRAME.size + PAGE_BYTES
# A checksum covers this much of the log's header, or else this much of a frame's header, and the frame's page.
_COVERED_HEADER_BYTES = 24
_COVERED_FRAME_BYTES = 8
_SECTOR_BYTES = 512  # the most that every disk writes atomically


class LogFrame(NamedTuple):
    """What a frame says about itself."""

    number: int  # from 0
    page: int
    is_commit: bool  # it ends a transaction
    is_valid: bool  # its checksum continues the one that is stored before it


class LogEnd(NamedTuple):
    """Where SQLite's recovery stops."""

    committed: int  # the number of frames that it keeps
    valid: int  # the number of frames before the first invalid one
    drops_commits: bool  # that frame is known to have been durable


def offset_of_frame(number: int) -> int:
    """Returns where a frame begins in the file."""
    return HEADER_BYTES + number * FRAME_BYTES


def is_valid_header(header: bytes) -> bool:
    """Returns whether the first HEADER_BYTES of a log pass their checksum."""
    magic, _, low, high = _HEADER.unpack(header)
    covered = _order_words(header[:_COVERED_HEADER_BYTES], magic)
    is_intact = not find_broken_links([(0, 0), (low, high)], [covered])
    return magic in {_LITTLE_ENDIAN, _BIG_ENDIAN} and is_intact


def parse_frames(header: bytes, data: bytes, first: int) -> Iterator[LogFrame]:
    """Yields the frames that have the header's salt. The others are damaged, or left from an earlier use of the file.

    `data` begins at frame `first`. Unless that is 0, it cannot be valid, because the checksum before it is unknown.
    """
    magic, salt, low, high = _HEADER.unpack(header)
    starts = range(0, len(data) - FRAME_BYTES + 1, FRAME_BYTES)
    frames = [_FRAME.unpack_from(data, start) for start in starts]
    # Frames with another salt at the end are left from an earlier use of the file, and need no checksums.
    while frames and frames[-1][2] != salt:
        frames.pop()
    if not frames:
        return
    # The checksum of each frame continues the one that is stored before it, beginning with that of the header.
    chain = [(low, high)]
    chain += [(frame_low, frame_high) for _, _, _, frame_low, frame_high in frames]
    words = _order_words(data[: len(frames) * FRAME_BYTES], magic)
    broken = set(find_broken_links(chain, _list_covered(words)))
    for index, (page, size, own_salt, _, _) in enumerate(frames):
        if own_salt != salt:
            continue
        number = first + index
        is_valid = bool(page) and index not in broken
        # A crash can leave an old size before a new salt, if a sector ends between them.
        may_be_torn = (offset_of_frame(number) + 8) % _SECTOR_BYTES == 0
        is_commit = bool(size) and (is_valid or not may_be_torn)
        yield LogFrame(number, page, is_commit, is_valid)


def find_end(frames: Iterable[LogFrame]) -> LogEnd:
    """Returns where SQLite's recovery would stop in these frames, and whether it would drop durable commits.

    The frames are valid up to the first one that is invalid or absent. If a commit lies behind that, and a valid frame
    follows the commit, then a later transaction had begun, and so the bad frame had been synced.

    Earlier crashes may have left frames behind the end. None of them continues the checksum of a commit there, because
    SQLite continues only a commit that it has synced or recovered.
    """
    committed = 0
    valid = 0
    after_commit = -1  # the number of the frame that follows the last commit behind the valid ones
    for frame in frames:
        if frame.is_valid and frame.number == valid:
            valid += 1
            if frame.is_commit:
                committed = valid
        elif frame.is_valid and frame.number == after_commit:
            return LogEnd(committed, valid, drops_commits=True)
        elif frame.is_commit:
            after_commit = frame.number + 1
    return LogEnd(committed, valid, drops_commits=False)


def _list_covered(frames: bytes) -> list[bytes]:
    """Returns the bytes that the checksum of each of these frames covers."""
    return [
        frames[start : start + _COVERED_FRAME_BYTES]
        + frames[start + _FRAME.size : start + FRAME_BYTES]
        for start in range(0, len(frames), FRAME_BYTES)
    ]


def _order_words(data: bytes, magic: int) -> bytes:
    """Returns the 32-bit words of `data` in little-endian order, given the magic number of their log."""
    if magic != _BIG_ENDIAN:
        return data
    words = array("I", data)
    words.byteswap()
    return words.tobytes()
