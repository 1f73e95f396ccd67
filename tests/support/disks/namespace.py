"""The private mount namespace that keeps runs apart, and through which the kernel cleans up after them.

When the process that has entered it ends, even by SIGKILL, a watchdog kills the processes that are left in it. The
kernel then unmounts its file systems, which releases their loop devices, which ends the models, which frees the images.
"""

import atexit
import contextlib
import ctypes
import functools
import os
import signal
import subprocess
import sys
from pathlib import Path

_CLONE_NEWNS = 0x20000
_MS_REC_PRIVATE = 0x44000
_MNT_DETACH = 2
_libc = ctypes.CDLL(None, use_errno=True)


@functools.cache
def enter_mount_namespace() -> str:
    """Moves the calling thread into a new namespace, and returns a path of the old one for `nsenter`.

    Only threads and processes that it starts afterwards see its mounts. That includes the one that forks the nodes.
    """
    outer = os.open("/proc/thread-self/ns/mnt", os.O_RDONLY)
    _check(_libc.unshare(_CLONE_NEWNS), "model disks need root")
    _check(_libc.mount(None, b"/", None, _MS_REC_PRIVATE, None), "/")
    watchdog = subprocess.Popen(
        [sys.executable, "-IS", __file__, Path("/proc/thread-self/ns/mnt").readlink()],
        stdin=subprocess.PIPE,
        start_new_session=True,
    )
    atexit.register(watchdog.communicate)
    return f"/proc/{os.getpid()}/fd/{outer}"


def mount(source: str, target: Path, kind: str, options: str) -> None:
    """Mounts a file system in the private namespace."""
    enter_mount_namespace()
    _check(_libc.mount(source.encode(), bytes(target), kind.encode(), 0, options.encode()), target)


def unmount(target: Path, *, lazily: bool = False) -> None:
    """Unmounts a file system. With `lazily`, it lives on until its last file is closed."""
    _check(_libc.umount2(bytes(target), _MNT_DETACH if lazily else 0), target)


def _check(result: int, subject: object) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(subject))


def _watch(namespace: Path) -> None:
    spared = os.getpid(), os.getppid()
    sys.stdin.read()
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if int(process.name) not in spared and (process / "ns/mnt").readlink() == namespace:
                os.kill(int(process.name), signal.SIGKILL)


if __name__ == "__main__":
    _watch(Path(sys.argv[1]))
