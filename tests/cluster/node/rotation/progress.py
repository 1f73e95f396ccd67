"""Waits for a step of a rotation."""

import trio


async def until(condition):
    with trio.fail_after(60):
        while not condition():  # noqa: ASYNC110 - the node has no event for it
            await trio.sleep(0.02)
