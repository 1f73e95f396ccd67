"""Anonymous files in memory (memfd_create(2))."""

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
lazy import tempfile

_MFD_CLOEXEC = 1
SHARED_MEMORY = "/dev/shm"  # noqa: S108 - mkstemp creates files there safely
# A Python that was built for an old C library, as conda's is, has no os.memfd_create.
_libc = ctypes.CDLL(None)


def create_memory_file(name: str) -> int:
    """Returns the descriptor of a new, empty file. The name only appears in /proc. Raises OSError.

    Without memfd_create, which is new in Linux 3.17, it is a deleted file in /dev/shm.
    """
    memfd_create = getattr(_libc, "memfd_create", None)
    handle: int = -1 if memfd_create is None else memfd_create(name.encode(), _MFD_CLOEXEC)
    if handle >= 0:
        return handle
    try:
        handle, path = tempfile.mkstemp(prefix=f"{name}.", dir=SHARED_MEMORY)
    except OSError as error:
        reason = f"no file can be created in memory ({error.strerror})"
        advice = f"mount a tmpfs at {SHARED_MEMORY}, or allow the system call memfd_create"
        raise OSError(f"{reason}: {advice}") from error
    Path(path).unlink()
    return handle


@contextmanager
def memory_file(content: bytes) -> Iterator[str]:
    """Yields the path of an anonymous in-memory file, because Python's ssl reads keys only from files."""
    handle = create_memory_file("credentials")
    try:
        os.write(handle, content)
        yield f"/proc/self/fd/{handle}"
    finally:
        os.close(handle)
