"""A node keeps serving with bounded memory, whatever an unknown client or a broken peer sends."""

import socket
from contextlib import suppress
from random import Random

import pytest
import trio
import trio.lowlevel
from hypothesis import given, strategies as st

from cluster.transport.base import NoAnswerError, PeerDownError, Traffic
from cluster.transport.greeting import GreetingError, Hello, send_hello, unpack_hello
from cluster.transport.mux.frames import (
    LINK_WINDOW,
    MAX_PAYLOAD,
    MAX_STREAMS,
    MUX_HEADER_BYTES,
    Kind,
    Mux,
    MuxError,
)
from cluster.transport.tls.contexts import make_client_context
from tests.cluster.transport.places import place
from tests.cluster.transport.relayed_nodes import over_relay
from tests.support.transport.calls import ask, in_time, read_all, serving
from tests.support.transport.networks import ONE, TWO, Cluster, issue, open_nodes
from tests.support.waiting import until

pytestmark = pytest.mark.slow  # these tests wait for real timers

# -- without a network


@given(st.binary(max_size=200), st.booleans())
def test_invalid_frames_raise_the_expected_error(data, dialled):
    mux = Mux(dialled=dialled)
    try:
        frames = list(mux.receive(data))
    except MuxError:
        return
    assert sum(MUX_HEADER_BYTES + len(frame.payload) for frame in frames) <= len(data)


frame = st.tuples(
    st.sampled_from([*Kind, 0, 9]), st.integers(0, 9), st.integers(0, 12), st.integers(0, 70_000)
)


@given(st.lists(frame, max_size=40))
def test_frames_in_any_order_are_accepted_or_refused(frames):
    mux = Mux(dialled=True)
    mux.open()
    try:
        for kind, stream, size, credit in frames:
            length = 4 if kind == Kind.CREDIT else size if kind == Kind.DATA else 0
            payload = credit.to_bytes(4, "big") if kind == Kind.CREDIT else bytes(length)
            head = (kind << 24 | length).to_bytes(4, "big") + stream.to_bytes(4, "big")
            for _ in mux.receive(head + payload):
                pass
    except MuxError:
        pass
    assert mux._our_streams + mux._their_streams == len(mux._flows)


def test_a_peer_cannot_send_more_than_was_granted():
    mux, peer = Mux(dialled=False), Mux(dialled=True)
    stream = peer.open()
    peer._flows[stream].credit = peer._link.credit = 2 * LINK_WINDOW
    for _ in range(2):
        peer.data(stream, memoryview(bytes(MAX_PAYLOAD)))
    with pytest.raises(MuxError, match="granted"):
        list(mux.receive(peer.take()))


def test_a_peer_cannot_open_more_streams_than_allowed():
    mux, peer = Mux(dialled=False), Mux(dialled=True)
    for _ in range(MAX_STREAMS):
        peer.open()
    assert not peer.may_open
    assert len(list(mux.receive(peer.take()))) == MAX_STREAMS
    peer._our_streams = 0
    peer.open()
    with pytest.raises(MuxError, match="streams at once"):
        list(mux.receive(peer.take()))


@given(st.binary(min_size=38, max_size=38))
def test_a_greeting_is_decoded_or_refused(data):
    try:
        hello = unpack_hello(data)
    except GreetingError:
        return
    assert hello.pack() == data


# -- on the wire


@in_time
async def test_datagrams_of_strangers_do_no_harm():
    rng, cluster = Random(1), Cluster()
    async with cluster.open(ONE, prefer="quic") as one:
        async with cluster.open(TWO) as two, serving(two):
            with socket.socket(type=socket.SOCK_DGRAM) as stranger:
                for number in range(3000):
                    data = rng.randbytes(rng.choice([1, 7, 20, 50, 1200, 1452]))
                    if number % 2:  # what looks like a first packet of QUIC version 1
                        data = (
                            bytes([0xC0 | data[0] & 0xF]) + b"\0\0\0\1\x08" + data[6:].ljust(1194)
                        )
                    stranger.sendto(data, place(cluster, TWO))
                    if number % 50 == 0:
                        await trio.lowlevel.checkpoint()
            assert await ask(one, TWO, Traffic.SHARDS) == b"hello"
            (listener,) = two._quic
            assert len(listener._links) == 1
            assert len(listener._by_id) < 20
            assert not listener._handshakes


@in_time
async def test_handshakes_and_packets_that_were_damaged_do_no_harm():
    async with over_relay(prefer="quic", damage=0.1, largest=1500) as (nodes, relay):
        data, heard = bytes(30_000), 0
        for _ in range(15):
            with trio.move_on_after(2), suppress(trio.BrokenResourceError, PeerDownError):
                ours, theirs = await nodes.connect(Traffic.SHARDS)
                await ours.send_all(data)
                await ours.send_eof()
                assert await read_all(theirs) == data
                heard += 1
            for entry in nodes.one._links:
                entry.link.close("to shake hands again")
        relay.damage = 0.0
        assert heard
        with suppress(NoAnswerError):  # this may join the last dial whose packets were damaged
            await nodes.connect(Traffic.SHARDS)
        await nodes.connect(Traffic.SHARDS)


@in_time
async def test_junk_on_the_tcp_port_leaks_no_slot():
    rng, cluster = Random(1), Cluster()
    async with cluster.open(ONE, prefer="tcp") as one, cluster.open(TWO, prefer="tcp") as two:
        async with serving(two):
            streams = [await trio.open_tcp_stream(*place(cluster, TWO)) for _ in range(100)]
            for stream in streams[::2]:
                try:
                    await stream.send_all(rng.randbytes(300))
                except trio.BrokenResourceError:
                    pass
            for stream in streams:
                await trio.aclose_forcefully(stream)
            await until(lambda: not two._acceptor._handshakes)
            assert await ask(one, TWO) == b"hello"


@in_time
async def test_a_peer_that_sends_junk_after_its_greeting_is_disconnected():
    rng, cluster = Random(1), Cluster()
    broken = issue(cluster.authority, ONE)
    async with cluster.open(TWO) as two, serving(two):
        for _ in range(30):
            tcp = await trio.open_tcp_stream(*place(cluster, TWO))
            stream = trio.SSLStream(tcp, make_client_context(broken))
            assert not (await send_hello(stream, Hello(broken.name, TWO, Traffic.CALLS))).refusal
            mux = Mux(dialled=True)
            mux.data(mux.open(), memoryview(b"hello"))
            frames = bytearray(mux.take())
            frames[rng.randrange(len(frames))] ^= 1 << rng.randrange(8)
            try:
                await stream.send_all(bytes(frames) + rng.randbytes(5000))
                while await stream.receive_some():
                    pass
            except trio.BrokenResourceError:
                pass
            await trio.aclose_forcefully(stream)
        await until(lambda: not two.statuses())


@in_time
async def test_a_peer_that_sends_requests_and_never_reads_is_disconnected():
    cluster = Cluster()
    broken = issue(cluster.authority, ONE)
    async with cluster.open(TWO) as two, serving(two):
        tcp = await trio.open_tcp_stream(*place(cluster, TWO))
        stream = trio.SSLStream(tcp, make_client_context(broken))
        assert not (await send_hello(stream, Hello(broken.name, TWO, Traffic.CALLS))).refusal
        mux = Mux(dialled=True)
        for _ in range(10_000):
            mux.ping()
        pings = mux.take()
        with pytest.raises(trio.BrokenResourceError):
            await flood(stream, pings)
        await trio.aclose_forcefully(stream)


async def flood(stream, data):
    while True:
        await stream.send_all(data)


@in_time
async def test_streams_that_are_opened_and_dropped_leak_nothing():
    async with open_nodes() as nodes:
        for traffic in Traffic:
            for _ in range(300):
                ours, theirs = await nodes.connect(traffic)
                await trio.aclose_forcefully(ours)
                await trio.aclose_forcefully(theirs)
        await until(
            lambda: (
                not sum(
                    status.streams for node in (nodes.one, nodes.two) for status in node.statuses()
                )
            )
        )


@in_time
async def test_an_error_in_aioquic_ends_its_connection_and_no_other():
    """A crafted packet could cause any error in aioquic."""

    def fail(*_):
        raise ZeroDivisionError

    async with open_nodes(prefer="quic") as nodes:
        ours, theirs = await nodes.connect(Traffic.SHARDS)
        calls = await nodes.connect()
        theirs._carrier._pipe.core.receive_datagram = fail
        await ours.send_all(b"crafted")
        with pytest.raises(trio.BrokenResourceError, match="QUIC failed: ZeroDivisionError"):
            await theirs.receive_some()
        await calls[0].send_all(b"still")
        assert await calls[1].receive_some() == b"still"
        with pytest.raises(trio.BrokenResourceError):
            await ours.receive_some()
        await nodes.connect(Traffic.SHARDS)
