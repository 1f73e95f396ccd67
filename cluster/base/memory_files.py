"""Anonymous files in memory (memfd_create(2))."""

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager

_MFD_CLOEXEC = 1
# A Python that was built for an old C library, as conda's is, has no os.memfd_create.
_libc = ctypes.CDLL(None, use_errno=True)


def create_memory_file(name: str) -> int:
    """Returns the descriptor of a new, empty file. The name only appears in /proc. Raises OSError."""
    handle: int = _libc.memfd_create(name.encode(), _MFD_CLOEXEC)
    if handle < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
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
