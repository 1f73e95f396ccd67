"""An exceeded disk quota is a full drive, not a broken one."""

import ctypes
import errno
from contextlib import closing, contextmanager

import apsw
import pytest

from cluster.engine.index.rows import Batch
from cluster.engine.index.sqlite import Index
from cluster.engine.os_errors import ErrorClass, classify_error


@contextmanager
def failing_writes(code):
    """Makes the system call with which SQLite writes fail. A real quota needs privileges and a special kernel."""

    @ctypes.CFUNCTYPE(ctypes.c_ssize_t, use_errno=True)
    def fail():
        ctypes.set_errno(code)
        return -1

    vfs = apsw.VFS("failing writes", "unix")
    assert vfs.xSetSystemCall("pwrite64", ctypes.cast(fail, ctypes.c_void_p).value)
    try:
        yield
    finally:
        vfs.xSetSystemCall("pwrite64", 0)
        vfs.unregister()


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        (errno.EDQUOT, ErrorClass.FULL),
        (errno.ENOSPC, ErrorClass.FULL),
        (errno.EIO, ErrorClass.BROKEN),
    ],
)
def test_a_failed_commit_or_checkpoint_is_classified_by_its_cause(tmp_path, code, expected):
    with closing(Index(tmp_path, writable=True)) as index:
        index.apply(Batch(ctl={"clean": b"0"}))
        for write in (lambda: index.apply(Batch(ctl={"clean": b"1"})), index.checkpoint):
            with failing_writes(code), pytest.raises(apsw.Error) as caught:
                write()
            assert classify_error(caught.value) is expected
        assert index.value("clean") == b"0"
        index.apply(Batch(ctl={"clean": b"1"}))
        index.checkpoint()
        assert index.value("clean") == b"1"
