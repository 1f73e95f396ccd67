"""A process drops its caches when it has grown and become idle, and at no other time."""

import mmap
import time

import pytest
import trio

from cli import idle_memory
from cli.idle_memory import LOOK_SECONDS, free_memory_when_idle


@pytest.fixture
async def cache(nursery, autojump_clock, monkeypatch):
    """A list that the process empties. Tests wake up half way between two of its looks."""
    # The process of the tests may grow a little for reasons of its own.
    monkeypatch.setattr(idle_memory, "_GROWTH_BYTES", 16 << 20)
    kept = []
    nursery.start_soon(free_memory_when_idle, kept.clear)
    await trio.sleep(LOOK_SECONDS / 2)
    return kept


def large_buffer():
    return mmap.mmap(-1, 32 << 20, flags=mmap.MAP_PRIVATE | mmap.MAP_POPULATE)


async def test_caches_stay_while_the_process_works(cache):
    cache.append(large_buffer())
    busy_until = time.process_time() + LOOK_SECONDS / 40
    while time.process_time() < busy_until:
        pass
    await trio.sleep(LOOK_SECONDS)
    assert cache
    await trio.sleep(LOOK_SECONDS)
    assert not cache


async def test_small_caches_stay(cache):
    cache.append("a hot record")
    await trio.sleep(10 * LOOK_SECONDS)
    assert cache
