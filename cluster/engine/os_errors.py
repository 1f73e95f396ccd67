"""Classifies errors by whether they mean that a drive is broken.

A broken drive leaves service at its first failed write or fsync (see local.health). Running out of space, file
descriptors, memory or threads does not break a drive, because nothing was acknowledged and a retry may succeed.
"""

import enum
import errno

import apsw
import msgspec

INDEX_DAMAGED = "the index is damaged"
INDEX_UNAVAILABLE = "its index is unavailable"
_DAMAGED_READS = frozenset(
    {apsw.SQLITE_IOERR_READ, apsw.SQLITE_IOERR_DATA, apsw.SQLITE_IOERR_CORRUPTFS}
)


class DamagedIndexError(apsw.CorruptError):
    """Damage of an index whose place is known. The message is for operators, unlike SQLite's own."""

    def __init__(self, message: str, *, is_unreadable: bool = False) -> None:
        super().__init__(message)
        self.is_unreadable = is_unreadable  # the disk has returned an error, and not wrong bytes


class IndexFault(enum.Enum):
    """What is wrong with an index."""

    FAILING = enum.auto()  # an error that says nothing about its content
    CORRUPT = enum.auto()  # some of its bytes are wrong
    UNREADABLE = enum.auto()  # some of its sectors are bad
    UNAVAILABLE = enum.auto()  # it is external, and its disk is absent or fails as a whole


INDEX_DAMAGE = frozenset({IndexFault.CORRUPT, IndexFault.UNREADABLE})


class StorageFailure(msgspec.Struct, frozen=True):
    """Why an operation of a drive has failed."""

    reason: str  # for operators
    index_fault: IndexFault | None = None  # None if the failure is not in the index


class ErrorClass(enum.Enum):
    """What an error says about the drive."""

    FULL = "full"
    # A resource shortage, or a changed directory, which DirectoryGuard detects.
    TRANSIENT = "passing"
    BROKEN = "broken"


_KINDS = {
    errno.ENOSPC: ErrorClass.FULL,
    errno.EDQUOT: ErrorClass.FULL,
    errno.EMFILE: ErrorClass.TRANSIENT,
    errno.ENFILE: ErrorClass.TRANSIENT,
    errno.ENOMEM: ErrorClass.TRANSIENT,
    errno.EAGAIN: ErrorClass.TRANSIENT,
    errno.EINTR: ErrorClass.TRANSIENT,
    errno.EEXIST: ErrorClass.TRANSIENT,
    errno.ENOENT: ErrorClass.TRANSIENT,
    errno.ENOTDIR: ErrorClass.TRANSIENT,
    errno.EACCES: ErrorClass.TRANSIENT,
    errno.EPERM: ErrorClass.TRANSIENT,
}


_TRANSIENT_ERRORS = (apsw.BusyError, apsw.LockedError, apsw.NoMemError, apsw.CantOpenError)


def classify_error(error: Exception) -> ErrorClass:
    """Classifies an error from a drive's files or index. An I/O error is BROKEN unless it is known to be harmless.

    An OSError without an errno has already been handled where it arose. It is TRANSIENT, as are errors that say nothing
    about the drive, such as a lack of memory or threads, or a bug.
    """
    if isinstance(error, OSError) and error.errno is not None:
        return _KINDS.get(error.errno, ErrorClass.BROKEN)
    if isinstance(error, apsw.FullError):
        return ErrorClass.FULL
    if isinstance(error, apsw.Error) and not isinstance(error, _TRANSIENT_ERRORS):
        out_of_memory = getattr(error, "extendedresult", 0) == apsw.SQLITE_IOERR_NOMEM
        return ErrorClass.TRANSIENT if out_of_memory else ErrorClass.BROKEN
    return ErrorClass.TRANSIENT


def is_damaged_page(error: apsw.Error) -> bool:
    """Returns whether SQLite has met a page that it cannot use, in which case it has committed nothing."""
    code = getattr(error, "extendedresult", 0)
    return code in _DAMAGED_READS or code & 0xFF == apsw.SQLITE_CORRUPT


def explain_index_error(error: Exception, doing: str) -> StorageFailure:
    """Translates an error of an index. `doing` completes the phrase "the index cannot be", as in "written"."""
    damage = describe_damage(error)
    if not damage:
        reason = f"the index cannot be {doing}: {type(error).__name__}: {error}"
        return StorageFailure(reason, IndexFault.FAILING)
    fault = IndexFault.UNREADABLE if is_unreadable_damage(error) else IndexFault.CORRUPT
    return StorageFailure(f"{INDEX_DAMAGED}: {damage}", fault)


def describe_damage(error: Exception) -> str:
    """Returns the damage of an index that an error shows, or "" for another error, such as a plain I/O error."""
    if isinstance(error, DamagedIndexError):
        return str(error)
    if getattr(error, "extendedresult", 0) == apsw.SQLITE_IOERR_DATA:
        return "a page fails its checksum"
    if getattr(error, "result", 0) in {apsw.SQLITE_CORRUPT, apsw.SQLITE_NOTADB}:
        # SQLite calls the database "malformed" in both cases.
        return "the disk has returned an I/O error or wrong bytes for one of its pages"
    if isinstance(error, apsw.CorruptError):
        return f"{type(error).__name__}: {error}"
    return ""


def is_unreadable_damage(error: Exception) -> bool:
    """Returns whether an error is damage of an index that is known to come from sectors which cannot be read."""
    return isinstance(error, DamagedIndexError) and error.is_unreadable


def is_write_error(error: Exception) -> bool:
    """Returns whether an error is known to come from a write or a sync, and not from a read."""
    writes = {apsw.SQLITE_IOERR_WRITE, apsw.SQLITE_IOERR_FSYNC, apsw.SQLITE_IOERR_TRUNCATE}
    is_read_only = isinstance(error, OSError) and error.errno == errno.EROFS
    return is_read_only or getattr(error, "extendedresult", 0) in writes


def is_shortage(error: OSError) -> bool:
    """Returns whether the error means that the process ran out of file descriptors, memory or threads."""
    return error.errno in {errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EAGAIN}
