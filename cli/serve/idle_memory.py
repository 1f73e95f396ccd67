"""Returns memory to the operating system: free pages and garbage regularly, and caches when the process is idle."""

import ctypes
import gc
import itertools
import mmap
import time
from collections.abc import Callable
from pathlib import Path

import trio

from cluster.base.wakeups import end_at_beat

IDLE_POLL_SECONDS = 20.0
_IDLE_SHARE = 0.02  # of a core; background work uses less, a few dozen requests per second more
_PEER_SHARE = 0.003  # added for each process that this one pings
_MAX_SHARE = 0.1  # the upper limit of the sum
_GROWTH_BYTES = 1 << 20  # since the last release; less is not worth cold caches
# A closed connection or drive consists of reference cycles in the oldest generation. Python collects that generation
# only after the number of objects has grown by a million, which a process under steady load takes hours to reach.
_POLLS_PER_COLLECTION = 15
_malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)


async def free_memory_when_idle(drop_caches: Callable[[], None], peers: Callable[[], int]) -> None:
    """Calls `drop_caches` after each period in which the process was idle, if it has grown. Runs until cancelled."""
    _free_unused()  # garbage from startup
    baseline = _resident_bytes()
    for poll in itertools.count(1):
        before = time.process_time()
        await trio.sleep(end_at_beat(IDLE_POLL_SECONDS))
        share = min(_IDLE_SHARE + peers() * _PEER_SHARE, _MAX_SHARE)
        is_idle = time.process_time() - before < share * IDLE_POLL_SECONDS
        if is_idle and _resident_bytes() > baseline + _GROWTH_BYTES:
            drop_caches()
            _free_unused()
            baseline = _resident_bytes()
        elif poll % _POLLS_PER_COLLECTION == 0:
            _free_unused()
        else:
            _trim_heaps()


def _free_unused() -> None:
    gc.collect()  # also clears the interpreter's free lists
    _trim_heaps()


def _trim_heaps() -> None:
    """Returns the free pages of the heaps to the system, if the C library is glibc.

    By itself, malloc returns only the end of a heap. Under load the gaps between lasting objects grow as large as all
    the memory in use, and short-lived buffers touch each of their pages within a few minutes.
    """
    if _malloc_trim is not None:
        _malloc_trim(0)


def _resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE
