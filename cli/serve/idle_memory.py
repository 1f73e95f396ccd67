"""Gives memory back to the system when the process has become idle. Caches fill again with the next requests."""

import ctypes
import gc
import mmap
import time
from collections.abc import Callable
from pathlib import Path

import trio

LOOK_SECONDS = 15.0
_IDLE_SHARE = 0.02  # of a core: periodic upkeep takes less, some dozen requests a second take more
_PEER_SHARE = 0.003  # more for each other process that it talks to: its pings
_MOST_SHARE = 0.1  # however many they are
_GROWTH_BYTES = 1 << 20  # since memory was last given back; less is not worth cold caches


async def free_memory_when_idle(drop_caches: Callable[[], None], peers: Callable[[], int]) -> None:
    """Calls `drop_caches` after each period in which the process was idle, if it has grown. Runs until cancelled."""
    _free_unused()  # the start has left some
    least = _resident_bytes()
    while True:
        before = time.process_time()
        await trio.sleep(LOOK_SECONDS)
        share = min(_IDLE_SHARE + peers() * _PEER_SHARE, _MOST_SHARE)
        is_idle = time.process_time() - before < share * LOOK_SECONDS
        if is_idle and _resident_bytes() > least + _GROWTH_BYTES:
            drop_caches()
            _free_unused()
            least = _resident_bytes()


def _free_unused() -> None:
    """Returns the free pages of the heaps to the system, if the C library is glibc."""
    gc.collect()  # which also empties the interpreter's lists of free objects
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None:
        trim(0)


def _resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE
