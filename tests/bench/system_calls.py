"""Counts the system calls of child processes with the kernel's tracepoints. Unlike strace, this does not slow them."""

import contextlib
import ctypes
import os
import platform
import struct
from pathlib import Path

_EVENTS = Path("/sys/kernel/tracing/events")
# See perf_event_open(2).
_PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}.get(platform.machine(), -1)
_ATTRIBUTES = struct.Struct("IIQ24xQ16x")  # type, size, config, flags
_TRACEPOINT, _CLOSE_ON_EXEC = 2, 8
_DISABLED, _INHERIT, _ENABLE_ON_EXEC = 1, 2, 1 << 12


@contextlib.contextmanager
def counting_system_calls():
    """Yields a function that returns the total of all programs that the block has started.

    Those of locks are left out, since they depend on the scheduler. Raises OSError without root, or without tracefs.
    """
    with _open("raw_syscalls/sys_enter") as total, _open("syscalls/sys_enter_futex") as locks:
        yield lambda: struct.unpack("Q", total.read(8))[0] - struct.unpack("Q", locks.read(8))[0]


def _open(event):
    number = int((_EVENTS / event / "id").read_text())
    flags = _DISABLED | _INHERIT | _ENABLE_ON_EXEC
    attributes = _ATTRIBUTES.pack(_TRACEPOINT, _ATTRIBUTES.size, number, flags)
    syscall = ctypes.CDLL(None, use_errno=True).syscall
    fd = syscall(_PERF_EVENT_OPEN, attributes, 0, -1, -1, _CLOSE_ON_EXEC)
    if fd < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return os.fdopen(fd, "rb", buffering=0)
