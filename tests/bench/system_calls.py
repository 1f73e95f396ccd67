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
_TRACEPOINT, _INHERIT, _CLOSE_ON_EXEC = 2, 2, 8


@contextlib.contextmanager
def counting_system_calls():
    """Yields a function that returns the total of all processes that the block has started.

    Those of locks are left out, since they depend on the scheduler. Raises OSError without root, or without tracefs.
    """
    with (
        _counting("raw_syscalls/sys_enter") as total,
        _counting("syscalls/sys_enter_futex") as locks,
    ):
        yield lambda: total() - locks()


@contextlib.contextmanager
def _counting(event):
    with _open(event, _INHERIT) as family, _open(event, 0) as own:
        yield lambda: struct.unpack("Q", family.read(8))[0] - struct.unpack("Q", own.read(8))[0]


def _open(event, flags):
    number = int((_EVENTS / event / "id").read_text())
    attributes = _ATTRIBUTES.pack(_TRACEPOINT, _ATTRIBUTES.size, number, flags)
    syscall = ctypes.CDLL(None, use_errno=True).syscall
    fd = syscall(_PERF_EVENT_OPEN, attributes, 0, -1, -1, _CLOSE_ON_EXEC)
    if fd < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return os.fdopen(fd, "rb", buffering=0)
