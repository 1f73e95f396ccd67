"""Finds the damage in a piece of an open index or of its log. All functions block.

The piece was read while SQLite went on writing, so it may be torn. Whatever looks wrong is therefore read again while
the file cannot change. Only a read error needs no such confirmation.
"""

from contextlib import AbstractContextManager

from cluster.engine.index.file_format.page_checksums import find_mismatches
from cluster.engine.index.sqlite import PAGE_BYTES
from cluster.engine.local.scrub.direct_file import DIFFERS, Damage, DirectFile, FilePiece

_ZEROS = bytes(PAGE_BYTES)


def find_bad_pages(
    file: DirectFile, piece: FilePiece, frozen: AbstractContextManager[object]
) -> dict[int, Damage]:
    """Returns the damaged pages of the database by their numbers, which start at 1.

    `frozen` must checkpoint the log, because a page that a crash has torn is not damaged while the log has it.
    """
    damage: dict[int, Damage] = dict(piece.unreadable)
    if suspects := _find_wrong_pages(file, piece):
        with frozen:
            for offset in suspects:
                again = file.read(offset, PAGE_BYTES)
                damage |= {**again.unreadable, **_find_wrong_pages(file, again)}
    return {offset // PAGE_BYTES + 1: damage[offset] for offset in sorted(damage)}


def _find_wrong_pages(file: DirectFile, piece: FilePiece) -> dict[int, str]:
    """Returns what is wrong with the readable pages of a piece, by their offsets in the file."""
    wrong = {
        piece.start + mismatch: "it fails its checksum" for mismatch in find_mismatches(piece.data)
    }
    # Zeros have a valid checksum, and are right for a free page. Only the cache can show that they are not.
    data_from = 0  # the pages before this offset are known to be holes
    for offset in range(piece.start, piece.stop, PAGE_BYTES):
        is_zero = piece.data.startswith(_ZEROS, offset - piece.start)
        if is_zero and offset >= data_from and offset not in piece.unreadable:
            next_data = file.find_data(offset)
            if next_data is None:
                break
            data_from = next_data
            if next_data == offset and file.read_cached(offset, PAGE_BYTES) != _ZEROS:
                wrong[offset] = DIFFERS
    return wrong


def find_log_damage(
    file: DirectFile, piece: FilePiece, frozen: AbstractContextManager[object]
) -> Damage | None:
    """Returns why the log would not be the same after a restart, or None. `frozen` must hold back all its writers."""
    if not piece.unreadable and file.read_cached(piece.start, len(piece.data)) != piece.data:
        with frozen:
            piece = file.read(piece.start)
            cached = file.read_cached(piece.start, len(piece.data))
        if not piece.unreadable and cached != piece.data:
            return DIFFERS
    return next(iter(piece.unreadable.values()), None)
