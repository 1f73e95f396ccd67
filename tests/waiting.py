"""Waits for what threads and other tasks do, however long a busy machine takes."""

import trio


async def until(condition):
    with trio.fail_after(60):
        while not condition():  # noqa: ASYNC110 - what happens in a thread sets no event
            await trio.sleep(0.002)
