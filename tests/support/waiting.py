"""Waits for what threads and other tasks do, however long a busy machine takes."""

import time

import trio


async def until(condition):
    with trio.fail_after(60):
        while not condition():  # noqa: ASYNC110 - what happens in a thread sets no event
            await trio.sleep(0.002)


def block_until(condition, seconds=120):
    """Polls a condition outside of Trio. The time limit only guards against hanging."""
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)
