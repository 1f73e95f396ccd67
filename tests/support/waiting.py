"""Polls for what other tasks, threads and processes do. The time limits only guard against hanging."""

import http.client
import inspect
import time

import trio


async def until(condition):
    """Polls a plain or an asynchronous function until it returns a true value."""
    begun = trio.current_time()
    with trio.fail_after(60):
        while not (await found if inspect.isawaitable(found := condition()) else found):  # noqa: ASYNC110
            await trio.sleep(min(0.002 + (trio.current_time() - begun) / 20, 0.02))


def block_until(condition, seconds=120, *, describe=str):
    """Polls a function outside of Trio, and returns its first true result. `describe` explains a timeout."""
    begun = time.monotonic()
    while not (found := condition()):
        assert time.monotonic() < begun + seconds, describe()
        _pause(begun)
    return found


def eventually(check, seconds=120):
    """Repeats a check until it raises no AssertionError and can connect, and returns its result."""
    begun = time.monotonic()
    while True:
        try:
            return check()
        except AssertionError, ConnectionError, http.client.HTTPException:
            if time.monotonic() > begun + seconds:
                raise
        _pause(begun)


def read_complete_lines(path):
    """Returns the lines of a file to which another process appends, without one that is half written."""
    return [line.decode() for line in path.read_bytes().split(b"\n")[:-1]]


def _pause(begun):
    """Sleeps longer as the wait goes on, because a poll may cost as much as a command."""
    time.sleep(min(0.02 + (time.monotonic() - begun) / 8, 0.5))
