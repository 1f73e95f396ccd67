"""A process returns unused memory regularly, and drops its caches only when it has grown and become idle."""

import gc
import mmap
import platform
import time
import weakref

import pytest
import trio

from cli.serve import idle_memory
from cli.serve.idle_memory import IDLE_POLL_SECONDS, free_memory_when_idle


@pytest.fixture
def peers():
    return 0


@pytest.fixture
async def cache(peers, work, nursery, monkeypatch):
    """A list that the process empties. Tests wake up halfway between two of its polls."""
    # The process of the tests may grow a little for reasons of its own.
    monkeypatch.setattr(idle_memory, "_GROWTH_BYTES", 16 << 20)
    kept = []
    nursery.start_soon(free_memory_when_idle, kept.clear, lambda: peers)
    await trio.sleep(IDLE_POLL_SECONDS / 2)
    return kept


def large_buffer():
    return mmap.mmap(-1, 32 << 20, flags=mmap.MAP_PRIVATE | mmap.MAP_POPULATE)


@pytest.fixture
def work(monkeypatch):
    """A function that advances the CPU clock by a share of one poll interval. Nothing else advances it."""
    shares = []
    monkeypatch.setattr(time, "process_time", lambda: sum(shares) * IDLE_POLL_SECONDS)
    return shares.append


@pytest.mark.parametrize("peers", [15])
async def test_the_pings_of_many_workers_do_not_count_as_work(cache, work, autojump_clock):
    cache.append(large_buffer())
    work(0.025)
    await trio.sleep(IDLE_POLL_SECONDS)
    assert not cache


@pytest.mark.parametrize(("peers", "share"), [(0, 0.025), (500, 0.11)])
async def test_caches_stay_while_the_process_works(cache, work, share, autojump_clock):
    cache.append(large_buffer())
    work(share)
    await trio.sleep(IDLE_POLL_SECONDS)
    assert cache
    await trio.sleep(IDLE_POLL_SECONDS)
    assert not cache


async def test_small_caches_stay(cache, autojump_clock):
    cache.append("a hot record")
    await trio.sleep(10 * IDLE_POLL_SECONDS)
    assert cache


class Link:
    """Like the objects of a connection or a drive, it is part of a reference cycle."""

    def __init__(self):
        self.owner = self


async def test_old_reference_cycles_are_freed_in_a_process_that_keeps_its_caches(
    cache, autojump_clock
):
    link = Link()
    gc.collect(1)  # moves it to the oldest generation
    closed = weakref.ref(link)
    del link
    cache.append("a hot record")
    await trio.sleep(20 * IDLE_POLL_SECONDS)
    assert closed() is None
    assert cache


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has malloc_trim")
async def test_a_busy_process_returns_the_gaps_in_its_heap(cache, work, autojump_clock):
    cache.extend(bytearray(64 << 10) for _ in range(1024))
    del cache[::2]  # frees 32 MiB between blocks that stay
    before = idle_memory._resident_bytes()
    work(0.025)
    await trio.sleep(IDLE_POLL_SECONDS)
    assert idle_memory._resident_bytes() < before - (16 << 20)
    assert cache
