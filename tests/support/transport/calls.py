"""Serves and sends calls between real transports."""

from contextlib import asynccontextmanager, suppress
from functools import wraps

import trio

from cluster.transport.base import Traffic


async def read_all(stream):
    data = b""
    while piece := await stream.receive_some(100_000):
        data += piece
    return data


def in_time(test):
    """Runs a test in real time, with a generous timeout."""

    @wraps(test)
    async def run(*args, **kwargs):
        with trio.fail_after(60):
            await test(*args, **kwargs)

    return run


async def echo(peer, stream):
    with suppress(trio.BrokenResourceError):
        while data := await stream.receive_some():
            await stream.send_all(data)


async def ask(transport, peer, traffic=Traffic.CALLS):
    stream = await transport.open_stream(peer, traffic)
    await stream.send_all(b"hello")
    return await stream.receive_some()


@asynccontextmanager
async def serving(transport):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(transport.serve, echo)
        yield
        nursery.cancel_scope.cancel()
