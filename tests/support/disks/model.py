"""Runs model.c behind a loop device, and describes the memory through which a test controls it."""

import contextlib
import ctypes
import enum
import errno
import fcntl
import functools
import hashlib
import os
import re
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from tests.support.checkout import ROOT
from tests.support.disks.namespace import enter_mount_namespace, mount, unmount

_SOURCE = Path(__file__).with_suffix(".c")
_LOOP_CTL_GET_FREE, _LOOP_CONFIGURE = 0x4C82, 0x4C0A
_LO_FLAGS_AUTOCLEAR, _LO_FLAGS_DIRECT_IO = 4, 16
_LOOP_CONFIG = struct.Struct("II52xI240x")  # the file, the block size and the flags
_HARD_DISK_QUEUE = {"scheduler": "mq-deadline", "read_ahead_kb": "128", "rotational": "1"}


class DefectKind(enum.IntEnum):
    """What is wrong with a range of sectors."""

    GONE = 0
    UNREADABLE = 1  # reads fail; a single sector recovers when it is written
    UNWRITABLE = 2  # writes fail
    CORRUPT = 3  # reads succeed, and are counted until it is written
    UNPROVISIONED = 4  # writes fail with ENOSPC, as on a thin volume whose pool is full


class Defect(ctypes.Structure):
    """A range of bytes on a disk.

    `hits` counts the requests that it has affected, including the kernel's read-ahead.
    """

    _fields_ = (
        *((name, ctypes.c_int64) for name in ("start", "end", "kind", "hits", "pattern_bytes")),
        ("pattern", ctypes.c_ubyte * 32),
    )


class Control(ctypes.Structure):
    """The settings and counters of a model. Points in time are those of time.monotonic."""

    _fields_ = (
        ("slowness", ctypes.c_double),  # multiplies all durations: 1 is a hard disk, 0 is instant
        # Reads and flushes take between a tenth of this and all of it longer, whatever the slowness.
        ("limp_seconds", ctypes.c_double),
        ("stall_until", ctypes.c_double),  # the head does nothing before then
        ("cut_at", ctypes.c_double),  # the power fails then, unless it is 0
        ("busy_seconds", ctypes.c_double),
        ("seeks", ctypes.c_int64),
        ("ignores_flushes", ctypes.c_int64),
        ("is_off", ctypes.c_int64),  # all requests fail
        ("lost_writes", ctypes.c_int64),  # in power cuts
        ("defect_count", ctypes.c_int64),
        ("defects", Defect * 1024),
    )


@contextlib.contextmanager
def model_device(path: Path, image: int, control: int) -> Iterator[Path]:
    """Yields a block device that serves an image through the new file `path`.

    The other arguments are file descriptors.
    """
    # Inside the namespace, the model would keep alive the mounts whose end it waits for.
    command = ["nsenter", f"--mount={enter_mount_namespace()}", _compile()]
    with contextlib.ExitStack() as stack:
        path.touch()
        stack.callback(path.unlink)
        with Path("/dev/fuse").open("r+b", 0) as fuse:
            files = fuse.fileno(), image, control
            options = f"fd={fuse.fileno()},rootmode=100000,user_id=0,group_id=0,allow_other"
            mount("model", path, "fuse", options)
            model = subprocess.Popen(
                [*command, *map(str, files)], pass_fds=files, start_new_session=True
            )
        stack.callback(model.wait, 120)
        stack.callback(unmount, path, lazily=True)
        device = Path(stack.enter_context(_open_loop_device(path)).name)
        for name, value in _HARD_DISK_QUEUE.items():
            setting = Path("/sys/block", device.name, "queue", name)
            stack.callback(setting.write_text, re.sub(r".*\[|\].*", "", setting.read_text()))
            setting.write_text(value)
        yield device


@functools.cache
def _compile() -> Path:
    digest = hashlib.sha256(_SOURCE.read_bytes()).hexdigest()[:16]
    program = ROOT / ".cache/disks" / f"model-{digest}"
    if not program.exists():
        program.parent.mkdir(parents=True, exist_ok=True)
        own = program.with_suffix(f".{os.getpid()}")
        subprocess.run(["cc", "-O2", "-Wall", "-Wextra", "-o", own, _SOURCE, "-lm"], check=True)
        own.replace(program)
    return program


def _open_loop_device(path: Path) -> BinaryIO:
    """Returns a loop device for a file. The kernel detaches it when it is neither open nor mounted."""
    with path.open("r+b", 0) as file, Path("/dev/loop-control").open("rb", 0) as devices:
        config = _LOOP_CONFIG.pack(file.fileno(), 512, _LO_FLAGS_AUTOCLEAR | _LO_FLAGS_DIRECT_IO)
        while True:
            with contextlib.ExitStack() as stack:
                free = Path(f"/dev/loop{fcntl.ioctl(devices, _LOOP_CTL_GET_FREE)}")
                try:
                    device = stack.enter_context(free.open("r+b", 0))
                    fcntl.ioctl(device, _LOOP_CONFIGURE, config)
                except OSError as error:
                    if error.errno not in (errno.EBUSY, errno.ENXIO):  # another process was faster
                        raise
                else:
                    stack.pop_all()
                    return device
