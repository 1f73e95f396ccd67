"""Reads the index of a running node, which has locked it against other processes."""

from contextlib import closing, suppress

import apsw

from cluster.engine.index.check import IndexCheck
from cluster.engine.index.queries import SqlIndex
from cluster.offline.index import ReadOnlyIndex, UnreadableIndexError

_ATTEMPTS = 20


class _UnlockedIndex(IndexCheck):
    def __init__(self, opened):
        SqlIndex.__init__(self, opened._db)


def read_live_index(root, read):
    """Returns `read(index)`.

    No lock is taken, so the result is exact only if the node does not checkpoint meanwhile.
    """

    def attempt():
        with closing(ReadOnlyIndex(root)) as opened:
            return read(_UnlockedIndex(opened))

    for _ in range(_ATTEMPTS):
        with suppress(apsw.Error, UnreadableIndexError):
            return attempt()
    return attempt()
