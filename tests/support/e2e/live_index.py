"""Reads the index of a running node, which has locked it against other processes."""

from contextlib import closing, suppress

import apsw

from cluster.engine.index.check import IndexCheck
from cluster.engine.index.reads.queries import SqlIndex
from cluster.engine.index.sqlite import CHECKSUM_VFS, INDEX_FILE, load_checksums

_ATTEMPTS = 20


class _UnlockedFile(apsw.VFSFile):
    def xLock(self, level):  # noqa: N802 - SQLite's name
        pass

    def xUnlock(self, level):  # noqa: N802 - SQLite's name
        pass


class _ReadOnlyVfs(apsw.VFS):
    def __init__(self):
        load_checksums()
        self.name = f"read-only-{id(self)}"
        super().__init__(self.name, base=CHECKSUM_VFS)

    def xOpen(self, name, flags):  # noqa: N802 - SQLite's name
        flags[0] &= ~(apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_CREATE)
        flags[0] |= apsw.SQLITE_OPEN_READONLY
        return _UnlockedFile(
            "unix" if flags[0] & apsw.SQLITE_OPEN_WAL else CHECKSUM_VFS, name, flags
        )

    def xDelete(self, filename, syncdir):  # noqa: N802 - SQLite's name
        pass


class _UnlockedIndex(IndexCheck):
    def __init__(self, root):
        self._vfs, path = _ReadOnlyVfs(), str((root / INDEX_FILE).resolve())
        db = apsw.Connection(path, flags=apsw.SQLITE_OPEN_READONLY, vfs=self._vfs.name)
        db.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        db.pragma("locking_mode", "EXCLUSIVE")  # keeps the index of the log in memory
        SqlIndex.__init__(self, db)


def read_live_index(root, read):
    """Returns `read(index)`.

    No lock is taken, so the result is exact only if the node does not checkpoint meanwhile.
    """

    def attempt():
        with closing(_UnlockedIndex(root)) as index:
            return read(index)

    for _ in range(_ATTEMPTS):
        with suppress(apsw.Error):
            return attempt()
    return attempt()
