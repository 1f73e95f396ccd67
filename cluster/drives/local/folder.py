"""Opens a drive's folder: its lock, its index and the values that the index kept.

Everything here blocks: for threads.
"""

from pathlib import Path

import apsw

from cluster.drives.index.check import IndexCheck
from cluster.drives.index.group_commit import COMMIT_SEQ, ROLLBACK
from cluster.drives.index.rows import Batch
from cluster.drives.index.sqlite import Index
from cluster.drives.local.ballast import Ballast
from cluster.drives.local.file_ops import FileOps, make_private
from cluster.drives.local.folder_guard import DriveLock, FolderGuard
from cluster.drives.local.format import SYSTEM_ENTRIES
from cluster.drives.local.shard_files import skip_empty_folders
from cluster.drives.os_errors import ErrorClass, classify_error
from cluster.ids import DriveId

RECONCILED = "reconciled"  # the control value with the next folder of shards to reconcile
SCRUB = "scrub"  # the control value with the plan of the check of all data
NO_ROOM = "there is no room even for deletions: make some on its file system"


class DriveFolder:
    """An open folder. Opening recovers the index from its log, and may read the whole log.

    Raises ConfigError where another process has the drive, OSError, apsw.Error, IndexVersionError.
    """

    def __init__(
        self, root: Path, drive: DriveId, files: FileOps, vfs: str, *, ballast_bytes: int
    ) -> None:
        self.root, self._vfs = root, vfs
        self.is_out_of_space = False  # the last batch did not fit, even without the ballast
        self.may_retry = False  # the last batch failed for a reason outside the drive
        self._lock = DriveLock(root)
        try:
            for path in root.iterdir():
                if path.name not in SYSTEM_ENTRIES:
                    make_private(path)  # a restored backup, or Kubernetes, has left more rights
            self.writer = Index(root, vfs=vfs, writable=True)
            files.sync_directory(root)
            self.control = self.writer.control()
            self.was_clean = self.writer.value("clean") == b"1"
            self.last_body = self.writer.last_body()
            self.durable = int(self.writer.value(COMMIT_SEQ) or 0)
            # Why the drive must stay out of service: an earlier start found that it was rolled back. Empty: it was not.
            self.rollback = (self.writer.value(ROLLBACK) or b"").decode()
            self.scrub = self.writer.value(SCRUB)
            # After a crash any folder may hold files without a row.
            reconciled = self.writer.value(RECONCILED) if self.was_clean else None
            self.reconciled = skip_empty_folders(root, int(reconciled or 0))
            self.writer.apply(Batch(ctl={"clean": b"0", RECONCILED: b"%d" % self.reconciled}))
            self.checkpointer = Index(root, vfs=vfs)
            self.guard = FolderGuard(root, drive)
            self._ballast = Ballast(root, files, ballast_bytes)
            self._ballast.restore()
        except BaseException:
            self._lock.release()
            raise

    def open_reader(self) -> Index:
        """Open another connection to the index, for a reading thread."""
        return Index(self.root, vfs=self._vfs)

    def open_check(self) -> IndexCheck:
        """Open another connection to the index, for a thread that checks it."""
        return IndexCheck(self.root, vfs=self._vfs)

    def apply(self, batch: Batch) -> None:
        """Commit a batch; on a full file system, remove the ballast and try again. Raises apsw.Error, OSError."""
        try:
            self.writer.apply(batch)
        except apsw.FullError:
            self._ballast.release()
            try:
                self.writer.apply(batch)  # the failed transaction was rolled back as a whole
            except apsw.FullError:
                self.is_out_of_space = True
                raise
        except Exception as error:
            self.may_retry = classify_error(error) is ErrorClass.PASSING
            raise

    def checkpoint(self, limit: int, file_limit: int) -> bool:
        """Shorten the log if it is longer than `limit` bytes; False: nothing was done. Raises apsw.Error.

        Its file keeps its size, unless that is above `file_limit`.
        """
        is_too_large = self.checkpointer.log_file_bytes > file_limit
        if self.checkpointer.log_bytes <= limit and not is_too_large:
            return False
        try:
            self.checkpointer.checkpoint(truncate=is_too_large)
        except apsw.FullError:
            self._ballast.release()
            return False
        except apsw.BusyError:
            return False  # a reader still uses the log: next time
        return True

    def close(self) -> None:
        """Close the index. No thread may use it any more."""
        self.checkpointer.close()
        self.writer.close()

    def release(self) -> None:
        """Unlock the folder for other processes. Never blocks."""
        self._lock.release()
