"""A node without a certificate reaches the join handler of a seed it can trust, and nothing else."""

import ssl
from contextlib import suppress

import pytest
import trio

from cluster.transport.base import PeerDownError, StreamBrokenError
from cluster.transport.join_channel import (
    MAX_JOIN_MESSAGE,
    MAX_JOINING,
    MAX_REPLY_BYTES,
    open_join_channel,
)
from cluster.transport.tls.contexts import make_joining_context
from cluster.transport.tls.identity import IdentityError, fingerprint, make_authority
from tests.support.transport.calls import in_time
from tests.support.transport.networks import CLUSTER, NOW_MS, ONE, Cluster
from tests.support.waiting import until


async def answer(channel):
    await channel.send(b"heard " + await channel.receive())


def place(cluster):
    host, port = cluster.addresses[ONE].split(":")
    return host, int(port)


@in_time
async def test_a_joining_node_authenticates_its_seed():
    cluster = Cluster()
    pin = fingerprint(cluster.authority.certificate)
    async with cluster.open(ONE) as seed, trio.open_nursery() as nursery:
        with pytest.raises(PeerDownError, match="is not accepting new nodes"):
            async with open_join_channel(*place(cluster), pin, NOW_MS):
                pass
        nursery.start_soon(seed.serve_joining, answer)
        await trio.testing.wait_all_tasks_blocked(0.01)
        async with open_join_channel(*place(cluster), pin, NOW_MS) as (channel, name):
            assert name.node == ONE
            await channel.send(b"token")
            assert await channel.receive() == b"heard token"
            with pytest.raises(StreamBrokenError):
                await channel.receive()
        nursery.cancel_scope.cancel()


@in_time
async def test_nothing_is_sent_to_a_seed_of_another_cluster():
    cluster, heard = Cluster(), []
    pin = fingerprint(make_authority(CLUSTER, NOW_MS).certificate)

    async def listen(channel):
        heard.append(await channel.receive())

    async with cluster.open(ONE) as seed, trio.open_nursery() as nursery:
        nursery.start_soon(seed.serve_joining, listen)
        await trio.testing.wait_all_tasks_blocked(0.01)
        with pytest.raises(IdentityError, match="another cluster than the token"):
            async with open_join_channel(*place(cluster), pin, NOW_MS):
                pass
        nursery.cancel_scope.cancel()
    assert not heard


@in_time
async def test_join_requests_are_bounded_in_number_and_size():
    cluster, waiting = Cluster(), []
    pin = fingerprint(cluster.authority.certificate)

    async def wait(channel):
        waiting.append(channel)
        await channel.receive()

    async def join():
        with pytest.raises(StreamBrokenError):
            async with open_join_channel(*place(cluster), pin, NOW_MS) as (channel, _):
                await channel.receive()

    async with cluster.open(ONE) as seed, trio.open_nursery() as nursery:
        nursery.start_soon(seed.serve_joining, wait)
        await trio.testing.wait_all_tasks_blocked(0.01)
        async with trio.open_nursery() as joining:
            for _ in range(MAX_JOINING // 4):
                joining.start_soon(join)
            await until(lambda: len(waiting) == MAX_JOINING // 4)
            with pytest.raises(PeerDownError, match="is not accepting new nodes"):
                async with open_join_channel(*place(cluster), pin, NOW_MS):
                    pass
            joining.cancel_scope.cancel()
        await until(lambda: not seed._acceptor._joins)
        async with open_join_channel(*place(cluster), pin, NOW_MS) as (channel, _):
            await channel._stream.send_all((MAX_JOIN_MESSAGE + 1).to_bytes(4, "big"))
            with pytest.raises(StreamBrokenError):
                await channel.receive()
        nursery.cancel_scope.cancel()


@in_time
async def test_a_client_without_a_certificate_can_only_join():
    cluster = Cluster()
    async with cluster.open(ONE):
        context = make_joining_context()
        context.set_alpn_protocols(["storectl/1"])
        tcp = await trio.open_tcp_stream(*place(cluster))
        stream = trio.SSLStream(tcp, context)
        data = b"unheard"
        with suppress(trio.BrokenResourceError, ssl.SSLError):
            await stream.do_handshake()
            await stream.send_all(b"STCL" + bytes(26))
            data = await stream.receive_some()
        assert data in {b"", b"unheard"}
        await trio.aclose_forcefully(stream)


@in_time
async def test_a_seed_can_send_the_largest_layout():
    cluster = Cluster()

    async def welcome(channel):
        await channel.receive()
        await channel.send(bytes(MAX_REPLY_BYTES))

    async with cluster.open(ONE) as seed, trio.open_nursery() as nursery:
        nursery.start_soon(seed.serve_joining, welcome)
        await trio.testing.wait_all_tasks_blocked(0.01)
        pin = fingerprint(cluster.authority.certificate)
        async with open_join_channel(*place(cluster), pin, NOW_MS) as (channel, _):
            await channel.send(b"token")
            assert len(await channel.receive(MAX_REPLY_BYTES)) == MAX_REPLY_BYTES
        nursery.cancel_scope.cancel()
