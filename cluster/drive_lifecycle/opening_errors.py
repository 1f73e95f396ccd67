"""Says what a failure to open a drive means for the drive."""

import errno
from contextlib import suppress

import apsw
from msgspec.structs import replace

from cluster.drives.drive import DriveError, DriveState
from cluster.engine.index.schema import IndexVersionError
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.external_index.location import IndexUnavailableError
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.kinds.storage import NO_SPACE_FOR_DELETES
from cluster.engine.local.medium import can_read, can_write, has_bad_sector
from cluster.engine.os_errors import (
    ErrorClass,
    IndexFault,
    StorageFailure,
    classify_error,
    explain_index_error,
)
from cluster.state.locations import DriveLocation, DriveUrl

_NO_ACCESS = frozenset({errno.EROFS, errno.EACCES, errno.EPERM})
OPENING_ERRORS = (OSError, apsw.Error, IndexVersionError, DriveError)


def explain_opening_error(
    location: DriveLocation, error: Exception
) -> tuple[DriveState, StorageFailure]:
    """Returns the state of a drive that has failed to open, and the reason.

    The drive is FAULTY unless freeing space, mounting, fixing permissions or retrying could help.
    """
    if isinstance(error, IndexUnavailableError):
        advice = (
            "If the index is lost and other drives work, `storectl drive replace` makes a new one and keeps the shard "
            "files"
        )
        return DriveState.WRONG, StorageFailure(f"{error}. {advice}", IndexFault.UNAVAILABLE)
    if isinstance(error, apsw.Error):
        failure = explain_index_error(error, "opened")
    else:
        failure = StorageFailure(f"{location} cannot be opened: {error}")
    if isinstance(error, IndexVersionError):
        return DriveState.WRONG, failure
    if classify_error(error) is ErrorClass.FULL:
        return DriveState.EXHAUSTED, StorageFailure(f"{NO_SPACE_FOR_DELETES}: {failure.reason}")
    code = error.errno if isinstance(error, OSError) else None
    if code in _NO_ACCESS or isinstance(error, apsw.ReadOnlyError | apsw.CantOpenError):
        reason = f"{failure.reason}: give storectl read and write access to it"
        return DriveState.WRONG, replace(failure, reason=reason)
    if classify_error(error) is ErrorClass.TRANSIENT:
        return DriveState.MISSING, failure
    return DriveState.FAULTY, failure


def is_confined_to_index(root: DriveLocation, error: Exception, files: FileOps) -> bool:
    """Returns whether an opening has failed in the index, on a disk that reads and writes other files. Blocking."""
    if isinstance(root, DriveUrl) or not can_read(root, files):
        return False
    with suppress(OSError):
        if isinstance(error, apsw.IOError) or has_bad_sector(root / INDEX_FILE, files):
            return can_write(root, files)
    return False
