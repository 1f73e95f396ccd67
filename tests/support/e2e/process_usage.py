"""Reads CPU time, peak memory, bytes written and free space from Linux."""

import contextlib
import ctypes
import math
import os
import resource
import shutil
import time
from pathlib import Path

from tests.support.waiting import block_until

SECTOR_BYTES = 512  # /proc/diskstats and rusage count in these, whatever the device has
_RESET_PEAK = "5"  # proc(5), clear_refs: the peak starts again at what is resident now


def family(pid):
    """A process and its children: those of a node are its storage process and its gateways."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [pid, *map(int, children)]


def cpu_seconds(pid):
    """User and system time of a process so far."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def exact_cpu_seconds(pid):
    """Like `cpu_seconds`, but not rounded to clock ticks.

    It waits until the process sleeps, because Linux adds the time of a running thread only at the next tick.
    """
    block_until(lambda: not _is_running(pid), 60, describe=lambda: f"process {pid} never sleeps")
    clock = ctypes.c_int()
    assert ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)) == 0
    return time.clock_gettime(clock.value)


def _is_running(pid):
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended meanwhile
            if (thread / "stat").read_text().rpartition(")")[2].split()[0] == "R":
                return True
    return False


def main_thread_seconds(pid):
    """Returns the CPU time of a process's main thread, which runs the event loop."""
    return int(Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[0]) / 1e9


def tcp_connections(pid, local_port=None):
    """Counts the TCP connections over IPv4 that a process has, or those that it has accepted on one port."""
    table = [line.split() for line in Path(f"/proc/{pid}/net/tcp").read_text().splitlines()[1:]]
    if local_port is not None:
        table = [fields for fields in table if fields[1].endswith(f":{local_port:04X}")]
    connected, count = {f"socket:[{fields[9]}]" for fields in table if fields[3] == "01"}, 0
    for fd in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # it was closed meanwhile
            count += fd.readlink().name in connected
    return count


class OtherWork:
    """The work of other programs on this machine, from now on."""

    def __init__(self):
        self.began = self._seconds()

    def share(self):
        """Returns the share of CPU time used by all but this process and its finished children."""
        passed, worked, ours = (a - b for a, b in zip(self._seconds(), self.began, strict=True))
        return max(0.0, worked - ours) / passed

    def _seconds(self):
        ticks = [int(text) for text in Path("/proc/stat").read_text().split(maxsplit=9)[1:9]]
        _, _, _, idle, iowait, *_ = seconds = [n / os.sysconf("SC_CLK_TCK") for n in ticks]
        return sum(seconds), sum(seconds) - idle - iowait, sum(os.times()[:4])


def peak_rss_mib(pid):
    """The peak of resident memory since the start, or since reset_peak_rss; rounded up."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return math.ceil(int(next(x for x in lines if x.startswith("VmHWM")).split()[1]) / 1024)


def occupied_mib(pids):
    """Returns the memory of these processes, in which a page that they share counts once.

    It is their PSS, except that the pages of files count in full even if other programs use them, too.
    """

    def read_kib(pid, file, *names):
        rows = (line.split() for line in Path(f"/proc/{pid}/{file}").read_text().splitlines())
        return sum(int(row[1]) for row in rows if row and row[0].rstrip(":") in names)

    anonymous = sum(read_kib(pid, "smaps_rollup", "Pss_Anon", "Pss_Shmem") for pid in pids)
    of_files = max(read_kib(pid, "status", "RssFile") for pid in pids)
    return (anonymous + of_files) / 1024


def reset_peak_rss(pid):
    """Resets the peak RSS of a process, for the next measurement."""
    Path(f"/proc/{pid}/clear_refs").write_text(_RESET_PEAK)


def disk_bytes(path):
    """Bytes written to the disk below `path` since the machine started, by all of its users together.

    0 where the kernel keeps no count: in memory, or on the layered file system of a container.
    """
    device = path.stat().st_dev
    if not os.major(device):
        return 0
    return written_bytes(Path("/proc/diskstats").read_text(), os.major(device), os.minor(device))


def written_bytes(diskstats, major, minor):
    """Bytes written to a device, from the text of /proc/diskstats. Raises LookupError: there is no such device."""
    for line in diskstats.splitlines():
        fields = line.split()
        if fields[:2] == [str(major), str(minor)]:
            return int(fields[9]) * SECTOR_BYTES
    raise LookupError(f"/proc/diskstats has no device {major}:{minor}")


def process_bytes(pid):
    """Bytes that a running process has written to files so far, as far as they go to a disk."""
    return _io_counter(pid, "write_bytes")


def read_bytes(pid):
    """Bytes that a running process has read from files so far, also from the page cache."""
    return _io_counter(pid, "rchar")


def _io_counter(pid, name):
    lines = Path(f"/proc/{pid}/io").read_text().splitlines()
    return int(next(x for x in lines if x.startswith(name)).split()[1])


def ended_bytes():
    """Returns the bytes written by all child processes that have exited and been reaped."""
    return resource.getrusage(resource.RUSAGE_CHILDREN).ru_oublock * SECTOR_BYTES


def wait_until_quiet(path, *, kib_a_second=256, limit_seconds=20.0):
    """Waits until the disk is nearly idle for a second. Returns False on a timeout."""
    deadline = time.monotonic() + limit_seconds
    before = disk_bytes(path)
    while time.monotonic() < deadline:
        time.sleep(1.0)
        now = disk_bytes(path)
        if now - before <= kib_a_second << 10:
            return True
        before = now
    return False


def free_bytes(path):
    """Returns the free space that is available to an ordinary user."""
    return shutil.disk_usage(path).free


def forget_pages(directory):
    """Drops the clean pages of the files below `directory` from the page cache."""
    for path in directory.rglob("*"):
        if path.is_file():
            fd = os.open(path, os.O_RDONLY)
            try:
                os.fsync(fd)
                os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
            finally:
                os.close(fd)
