"""The contract of all transports, which the simulated network and the real ones must satisfy."""

from contextlib import suppress
from random import Random

import pytest
import trio
import trio.testing

from cluster.rpc.calls import Call
from cluster.transport.base import StreamBrokenError, Traffic
from cluster.transport.mux.frames import REPLY_WINDOW, STREAM_WINDOW
from tests.support.transport.calls import read_all
from tests.support.transport.networks import ONE, TWO, over_all_transports


async def send_on(stream):
    while True:
        await stream.send_all(b"x")
        await trio.sleep(0.001)


@pytest.mark.slow
@over_all_transports
async def test_streams_satisfy_the_stream_contract(nodes):
    async def clog(stream):
        is_clogged = False
        while not is_clogged:
            with trio.move_on_after(0.5) as patience:
                await stream.send_all(bytes(1 << 20))
            is_clogged = patience.cancelled_caught

    async def clogged():
        ours, theirs = await nodes.connect(Traffic.SHARDS)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(clog, ours)
            nursery.start_soon(clog, theirs)
        return ours, theirs

    await trio.testing.check_half_closeable_stream(nodes.connect, clogged)


@over_all_transports
async def test_data_arrives_complete_and_in_order_in_both_directions(nodes):
    data = Random(1).randbytes(3_000_000)

    async def send(stream):
        await stream.send_all(data)
        await stream.send_eof()

    for traffic in Traffic:
        ours, theirs = await nodes.connect(traffic)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send, ours)
            nursery.start_soon(send, theirs)
            assert await read_all(theirs) == data
            assert await read_all(ours) == data


@over_all_transports
async def test_either_node_opens_streams(nodes):
    await nodes.connect()
    stream = await nodes.two.open_stream(ONE)
    await stream.send_all(b"hello")
    peer, theirs = await nodes.accepted[ONE].receive()
    assert peer == TWO
    assert await theirs.receive_some() == b"hello"


@over_all_transports
async def test_a_peer_that_stops_reading_blocks_only_its_own_writer(nodes):
    """Each blocked stream holds as much data as one RPC may have in flight."""
    stuck = [await nodes.connect(Traffic.SHARDS) for _ in range(4)]
    async with trio.open_nursery() as nursery:
        for ours, _ in stuck:
            nursery.start_soon(ours.send_all, bytes(STREAM_WINDOW))
        ours, theirs = await nodes.connect(Traffic.SHARDS)
        await ours.send_all(b"still")
        assert await theirs.receive_some() == b"still"
        nursery.cancel_scope.cancel()


@over_all_transports
async def test_a_paused_reader_costs_its_writer_bounded_memory_and_can_resume(nodes):
    ours, theirs = await nodes.connect(Traffic.SHARDS)
    sent = 0
    with trio.move_on_after(3) as patience:
        while True:
            await ours.send_all(bytes(1 << 16))
            sent += 1 << 16
    assert patience.cancelled_caught
    assert sent < 16 << 20
    got = 0
    while got < sent:
        got += len(await theirs.receive_some())


@over_all_transports
async def test_a_close_under_cancellation_is_a_reset(nodes):
    for traffic in Traffic:
        ours, theirs = await nodes.connect(traffic)
        await trio.aclose_forcefully(ours)
        with pytest.raises(trio.BrokenResourceError):
            await send_on(theirs)


@over_all_transports
async def test_data_sent_before_a_close_arrives(nodes):
    for traffic in Traffic:
        ours, theirs = await nodes.connect(traffic)
        await ours.send_all(b"last words" * 10_000)
        await ours.aclose()
        assert await read_all(theirs) == b"last words" * 10_000


@over_all_transports
async def test_hundreds_of_concurrent_rpcs_get_their_own_answers(nodes):
    async def call(number):
        stream = await nodes.one.open_stream(TWO, list(Traffic)[number % 2])
        await stream.send_all(b"%d" % number)
        assert await stream.receive_some() == b"%d" % -number
        await trio.aclose_forcefully(stream)

    async def answer():
        for _ in range(300):
            _, stream = await nodes.accepted[TWO].receive()
            await stream.send_all(b"%d" % -int(await stream.receive_some()))
            await stream.aclose()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer)
        for number in range(1, 301):
            nursery.start_soon(call, number)


@over_all_transports
async def test_received_data_is_delivered_in_order_until_the_stream_ends(nodes):
    ours, theirs = await nodes.connect()
    pieces = [b"%d," % number * (number % 40) for number in range(1000)]
    delivered = bytearray()

    async def send():
        for piece in pieces:
            if not ours.send_now(piece):
                await ours.send_all(piece)
        await ours.send_eof()

    await theirs.send_all(b"ready")
    assert await ours.receive_some() == b"ready"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        await theirs.deliver(delivered.extend)
    assert delivered == b"".join(pieces)


@over_all_transports
async def test_a_failing_receiver_does_not_affect_other_streams(nodes):
    ours, theirs = await nodes.connect()
    other, there = await nodes.connect()

    def refuse(data):
        raise ValueError(data)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ours.send_all, b"junk")
        with pytest.raises(ValueError, match="junk"):
            await theirs.deliver(refuse)
    await ours.send_all(b"more")
    await other.send_all(b"still")
    assert await there.receive_some() == b"still"


@over_all_transports
async def test_a_delivery_ends_with_its_connection(nodes):
    for traffic in Traffic:
        ours, theirs = await nodes.connect(traffic)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.aclose_forcefully, ours)
            with suppress(trio.BrokenResourceError):
                await theirs.deliver(lambda _: None)


@over_all_transports
async def test_a_body_may_be_larger_than_the_window_of_its_stream(nodes):
    """Both sides would wait for each other if the reader kept back credit that the rest needs."""
    body = Random(2).randbytes(REPLY_WINDOW + 1000)
    ours, theirs = map(Call, await nodes.connect(Traffic.SHARDS))

    async def send():
        await theirs.send(b"a body", [body[:7], body[7:]])
        await theirs.send(b"the end", last=True)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        assert await ours.receive_message() == b"a body"
        got = memoryview(bytearray(len(body)))
        await ours.receive_body([got[:100], got[100:]])
        assert got == body
        assert await ours.receive_message() == b"the end"
        with pytest.raises(StreamBrokenError, match="closed"):
            await ours.wait_ended()
    for call in (ours, theirs):
        await call.abandon()
