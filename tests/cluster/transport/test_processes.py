"""A peer in a process of its own, which is killed or stopped. test_links.py checks when a connection times out."""

import os
import signal

import pytest
import trio

from cluster.transport.base import PeerDownError, Traffic
from tests.support.transport.calls import in_time
from tests.support.transport.peer_process import CALL, SERVER, open_client, peer
from tests.support.waiting import until

both_ways = pytest.mark.parametrize("prefer", ["quic", "tcp"])
pytestmark = pytest.mark.slow


async def call(transport):
    stream = await transport.open_stream(SERVER)
    await stream.send_all(CALL)
    answer = await stream.receive_some()
    await stream.aclose()
    return answer


async def open_waiting(transport):
    """A stream whose answer will never come."""
    stream = await transport.open_stream(SERVER, Traffic.SHARDS)
    await stream.send_all(b"more is to come")
    return stream


@both_ways
@in_time
async def test_a_waiting_caller_notices_the_death_of_the_peer_process(prefer):
    with peer(prefer) as (process, address, credentials):
        async with open_client(credentials, prefer, {SERVER: address}) as transport:
            assert await call(transport) == CALL
            stream = await open_waiting(transport)
            os.kill(process.pid, signal.SIGKILL)
            with pytest.raises(trio.BrokenResourceError) as caught:
                await stream.receive_some()
            assert "timed out" not in str(caught.value)
            await until(lambda: not transport.statuses())
            with pytest.raises(PeerDownError):
                await call(transport)


@pytest.mark.long
@both_ways
@in_time
async def test_a_short_stop_is_a_delay_and_a_long_one_ends_the_connections(prefer, monkeypatch):
    monkeypatch.setattr("cluster.transport.links._SILENT_SWEEPS", 3)
    with peer(prefer) as (process, address, credentials):
        async with open_client(credentials, prefer, {SERVER: address}) as transport:
            assert await call(transport) == CALL
            stream = await open_waiting(transport)
            os.kill(process.pid, signal.SIGSTOP)
            await trio.sleep(0.8)
            os.kill(process.pid, signal.SIGCONT)
            assert await call(transport) == CALL
            with trio.move_on_after(0.2) as patience:
                await stream.receive_some()
            assert patience.cancelled_caught
            os.kill(process.pid, signal.SIGSTOP)
            with pytest.raises(trio.BrokenResourceError, match="timed out"):
                await stream.receive_some()
            # The link for RPCs may end a second later.
            await until(lambda: not transport.statuses())
            os.kill(process.pid, signal.SIGCONT)
            assert await call(transport) == CALL
