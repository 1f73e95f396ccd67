"""Strangers cannot use up a node's slots, memory or time, stop its service, or make two nodes answer each other."""

import socket
import ssl
from collections import Counter
from contextlib import AsyncExitStack, closing, suppress
from itertools import count
from random import Random

import pytest
import trio
from hypothesis import example, given, strategies as st

from cluster.base.clock import HybridClock
from cluster.layout.members import EXCLUDED
from cluster.rpc.node import CallerIdentity, RemoteNode
from cluster.transport import acceptor
from cluster.transport.base import PeerDownError, StreamBrokenError, Traffic
from cluster.transport.greeting import Hello, send_hello
from cluster.transport.quic import listener, pump
from cluster.transport.quic.connection import MutualTlsConnection
from cluster.transport.quic.path import ProbeResponder, probe_path
from cluster.transport.quic.udp import UdpSocket
from cluster.transport.slots import FairSlots
from cluster.transport.tls.contexts import make_client_context, make_joining_context
from cluster.transport.tls.identity import make_authority
from cluster.transport.tls.stream import TlsStream
from tests.cluster.transport.places import place
from tests.support.transport.calls import ask, in_time, serving
from tests.support.transport.networks import CLUSTER, NOW_MS, ONE, TWO, Cluster, issue
from tests.support.waiting import until

SLOTS = 8  # of which an address may hold two


@pytest.fixture
def few_slots(monkeypatch):
    """Limits that few connections reach, and that no timeout frees during a test."""
    for module, name in (
        (acceptor, "MAX_HANDSHAKES"),
        (acceptor, "MAX_JOINING"),
        (listener, "MAX_HANDSHAKES"),
    ):
        monkeypatch.setattr(module, name, SLOTS)
    monkeypatch.setattr(acceptor, "GREETING_SECONDS", 600)


@given(st.lists(st.tuples(st.integers(1, 12), st.booleans()), max_size=80))
def test_slots_keep_their_limits_and_never_lock_an_address_out(steps):
    held = {}
    slots = FairSlots(SLOTS, held.pop)
    for holder, (number, arrives) in enumerate(steps):
        host = f"10.0.0.{number}"
        if not arrives and held:
            slots.release(gone := list(held)[number % len(held)])
            del held[gone]
        elif slots.admits(host):
            slots.acquire(host, holder)
            held[holder] = host
        else:
            assert host in held.values()
        assert len(slots) == len(held) <= SLOTS
        assert max(Counter(held.values()).values(), default=0) <= SLOTS // 4


def test_the_address_with_the_most_connections_loses_its_oldest():
    evicted = []
    slots = FairSlots(SLOTS, evicted.append)
    for holder, number in enumerate([1, 2, 3, 3, 4, 5, 6, 7, 8]):
        slots.acquire(f"10.0.0.{number}", holder)
    assert evicted == [2]


def test_an_ipv6_network_of_64_bits_is_one_address():
    slots = FairSlots(SLOTS, pytest.fail)
    for holder in range(2):
        slots.acquire(f"2001:db8::{holder}", holder)
    assert not slots.admits("2001:db8::ffff:1")
    assert slots.admits("2001:db8:0:1::1")


def strangers(addresses):
    return [f"127.0.1.{1 + number % addresses}" for number in range(2 * SLOTS)]


async def begin_handshake(cluster, udp):
    """Sends the first packet of a QUIC handshake from a validated address, and goes no further."""
    path = await probe_path(udp, place(cluster, TWO))
    path.send_proof()
    core = MutualTlsConnection(issue(cluster.authority, ONE), 1200)
    core.connect(path.peer, 0.0)
    for data, address in core.datagrams_to_send(0.0):
        udp.send(data, address)


@pytest.mark.parametrize("addresses", [1, 2 * SLOTS])
@pytest.mark.parametrize("prefer", ["quic", "tcp"])
@in_time
async def test_idle_handshakes_do_not_keep_a_member_out(few_slots, prefer, addresses):
    cluster = Cluster()
    async with cluster.open(ONE, prefer=prefer) as one, cluster.open(TWO) as two, serving(two):
        target = place(cluster, TWO)
        slots = (two._acceptor if prefer == "tcp" else two._quic[0])._handshakes
        async with AsyncExitStack() as held:
            for host in strangers(addresses):
                if prefer == "tcp":
                    held.push_async_exit(await trio.open_tcp_stream(*target, local_address=host))
                else:
                    udp = UdpSocket(socket.AF_INET, bind=(host, 0), peer=target)
                    held.callback(udp.close)
                    await begin_handshake(cluster, udp)
            taken = min(SLOTS, 2 * addresses)
            await until(lambda: len(slots) == taken)
            assert await ask(one, TWO) == b"hello"
            assert len(slots) <= taken


@pytest.mark.parametrize("addresses", [1, 2 * SLOTS])
@in_time
async def test_idle_joins_do_not_keep_a_new_node_out(few_slots, addresses):
    cluster = Cluster()
    async with cluster.open(TWO) as two, trio.open_nursery() as nursery, AsyncExitStack() as held:

        async def is_served(host):
            tcp = await trio.open_tcp_stream(*place(cluster, TWO), local_address=host)
            held.push_async_exit(tcp)
            with suppress(trio.BrokenResourceError):
                return bool(await trio.SSLStream(tcp, make_joining_context()).receive_some())
            return False

        nursery.start_soon(two.serve_joining, lambda channel: channel.receive())
        served = [await is_served(host) for host in strangers(addresses)]
        assert sum(served) == min(2 * SLOTS, 2 * addresses)
        assert await is_served("127.0.0.1")
        assert len(two._acceptor._joins) <= SLOTS
        nursery.cancel_scope.cancel()


@given(st.integers(0, 255), st.sampled_from([b"size", b"junk"]), st.integers(0, 2000))
@example(1, b"size", 1195)
def test_no_reply_to_a_probe_is_longer_than_the_probe_or_is_answered(kind, word, padding):
    address, data = ("10.0.0.1", 1), bytes([kind]) + word + bytes(padding)
    reply = ProbeResponder(Random(1)).answer(data, address)
    if reply is not None:
        assert len(reply) <= len(data)
        assert ProbeResponder(Random(2)).answer(reply, address) is None


@in_time
async def test_no_datagram_that_a_node_sends_in_reply_is_answered_by_another_node():
    """An attacker who forges the other node's address would start an endless exchange."""
    cluster, replies = Cluster(), []
    async with cluster.open(ONE), cluster.open(TWO) as two:
        first = UdpSocket(socket.AF_INET, peer=place(cluster, TWO))
        await begin_handshake(cluster, first)
        first.send(b"\x01size".ljust(1200, b"\0"), place(cluster, TWO))
        first.send(b"\xc0\x0a\x0a\x0a\x0a\x08".ljust(1200, b"v"), place(cluster, TWO))
        await until(two._quic[0].links)
        await probe_path(last := UdpSocket(socket.AF_INET, peer=place(cluster, TWO)), ("", 0))
        for link in list(two._quic[0].links()):
            link.close("the end of a connection is a reply, too")
        while received := first.receive():
            replies.append(received[0])
        assert {reply[0] >> 7 for reply in replies} == {0, 1}  # echoes, and packets of QUIC
        with trio.socket.socket(type=socket.SOCK_DGRAM) as forged:
            await forged.connect(place(cluster, ONE))
            for data in (*replies, b"\x01size".ljust(1234, b"\0")):
                await forged.send(data)
            assert len(await forged.recv(65535)) == 1234
            with trio.move_on_after(0.3):
                pytest.fail(f"a reply was answered: {await forged.recv(20)}")
        first.close()
        last.close()


@pytest.mark.parametrize("stage", ["joining", "greeting", "multiplexing"])
@in_time
async def test_close_notify_ends_a_connection(few_slots, stage):
    """OpenSSL reads nothing after it, so whatever followed would pile up in memory."""
    cluster = Cluster()
    member = issue(cluster.authority, ONE)
    context = make_joining_context() if stage == "joining" else make_client_context(member)
    async with cluster.open(TWO, timeout_seconds=600) as two, trio.open_nursery() as nursery:

        async def listen(channel):
            with suppress(StreamBrokenError):
                await channel.receive()

        nursery.start_soon(two.serve_joining, listen)
        async with await trio.open_tcp_stream(*place(cluster, TWO)) as tcp:
            tls = TlsStream(tcp, context)
            await tls.do_handshake()
            if stage == "joining":
                await tls.receive_some()
            elif stage == "multiplexing":
                await send_hello(tls, Hello(member.name, TWO, Traffic.CALLS))
            with suppress(ssl.SSLWantReadError):
                tls.session.tls.unwrap()
            await tcp.send_all(tls.session.outgoing.read())
            with pytest.raises(trio.BrokenResourceError):
                await flood(tcp)
        nursery.cancel_scope.cancel()


async def flood(stream):
    for _ in range(64):
        await stream.send_all(bytes(1 << 20))


async def test_empty_datagrams_count_towards_the_reads_of_one_batch():
    with (
        closing(UdpSocket(socket.AF_INET, bind=("127.0.0.1", 0))) as udp,
        closing(UdpSocket(socket.AF_INET, peer=udp.address)) as stranger,
    ):
        for data in (*[b""] * pump._MAX_READS, b"\x01next turn"):
            stranger.send(data, udp.address)
        await udp.wait_readable()
        pump.Pump(udp)._read(router=None)  # nothing may reach it
        await udp.wait_readable()
        assert udp.receive()[0] == b"\x01next turn"


@pytest.mark.parametrize("is_member", [False, True])
@in_time
async def test_only_a_member_can_tell_a_node_that_it_is_excluded(monkeypatch, is_member):
    cluster, excluded = Cluster(), trio.Event()
    theirs = Cluster(cluster.authority if is_member else make_authority(CLUSTER, NOW_MS))
    theirs.addresses = cluster.addresses
    monkeypatch.setattr(Cluster, "why_refused", lambda _, node: EXCLUDED if node == ONE else "")
    take_events = listener.QuicLink.take_events

    def close_during_handshake(link):
        if not link.core.configuration.is_client:
            link.core.close(
                frame_type=0, reason_phrase=EXCLUDED
            )  # a transport error keeps its text
        take_events(link)

    if not is_member:
        monkeypatch.setattr(listener.QuicLink, "take_events", close_during_handshake)
    async with cluster.open(ONE, prefer="quic") as one, theirs.open(TWO):
        me = CallerIdentity(
            cluster=CLUSTER, node=ONE, epoch=lambda: 1, start=1, on_excluded=excluded.set
        )
        clock = HybridClock(cluster.runtime.wall_ms, 1)
        peer = RemoteNode(one, TWO, me=me, clock=clock, runtime=cluster.runtime, numbers=count())
        with pytest.raises(PeerDownError, match="excluded by a forced recovery"):
            await peer.open(Traffic.CALLS)
        assert excluded.is_set() == is_member
        assert (EXCLUDED in peer.refusal) == is_member
