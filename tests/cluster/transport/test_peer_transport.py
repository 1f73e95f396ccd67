"""Tests admission, failure detection and reconnection with real transports on loopback."""

import hashlib
import socket
from contextlib import suppress

import pytest
import trio

from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId
from cluster.transport.base import Medium, PeerDownError, PeerRefusedError, Traffic
from cluster.transport.tls.identity import key_fingerprint, make_authority
from tests.support.transport.calls import ask, in_time, serving
from tests.support.transport.networks import CLUSTER, NOW_MS, ONE, TWO, Cluster, issue, open_nodes
from tests.support.waiting import until

pytestmark = pytest.mark.slow  # these tests wait for real timers

STREAMS_IN_TURN = 8
both_ways = pytest.mark.parametrize("prefer", ["quic", "tcp"])


@in_time
async def test_two_nodes_have_one_connection_for_each_kind_of_traffic():
    async with open_nodes() as nodes:
        for _ in range(3):
            for traffic in Traffic:
                await nodes.connect(traffic)
                await nodes.two.open_stream(ONE, traffic)
        for transport in (nodes.one, nodes.two):
            assert [status.traffic for status in transport.statuses()] == list(Traffic)
            assert [status.medium for status in transport.statuses()] == [Medium.QUIC, Medium.TCP]


@in_time
async def test_one_connection_remains_when_both_nodes_dial_at_once():
    async with open_nodes() as nodes:

        async def call(transport, peer):
            await trio.aclose_forcefully(await transport.open_stream(peer))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(call, nodes.one, TWO)
            nursery.start_soon(call, nodes.two, ONE)
        await nodes.accepted[TWO].receive()
        streams = [await nodes.connect() for _ in range(3)]
        await until(lambda: len(nodes.one.statuses()) == len(nodes.two.statuses()) == 1)
        for ours, theirs in streams:
            await ours.send_all(b"x")
            assert await theirs.receive_some() == b"x"


async def acknowledge(peer, stream):
    """Answers each piece of a shard, as flow control credit does, and finally reports what has arrived."""
    digest = hashlib.sha256()
    while data := await stream.receive_some():
        digest.update(data)
        await stream.send_all(b"more")
    await stream.send_all(digest.digest())
    await stream.aclose()


@in_time
async def test_streams_that_end_while_others_begin_do_not_break_the_connection():
    """Both nodes send shards at once: their streams end in every order of the last data and its acknowledgements."""

    async def send(transport, peer, number):
        body = bytes([number]) * 150_000
        for _ in range(STREAMS_IN_TURN):
            stream = await transport.open_stream(peer, Traffic.SHARDS)
            for at in range(0, len(body), 50_000):
                await stream.send_all(body[at : at + 50_000])
            await stream.send_eof()
            answer = b""
            while data := await stream.receive_some():
                answer += data
            assert answer[-32:] == hashlib.sha256(body).digest()
            await stream.aclose()

    cluster = Cluster()
    async with cluster.open(ONE, prefer="quic") as one, cluster.open(TWO, prefer="quic") as two:
        async with trio.open_nursery() as servers:
            for transport in (one, two):
                servers.start_soon(transport.serve, acknowledge)
            await trio.testing.wait_all_tasks_blocked(0.001)
            async with trio.open_nursery() as senders:
                for number in range(8):
                    senders.start_soon(send, one, TWO, number)
                    senders.start_soon(send, two, ONE, number)
            servers.cancel_scope.cancel()


@both_ways
@in_time
async def test_a_non_member_is_refused_with_the_reason(prefer):
    cluster = Cluster()
    async with cluster.open(ONE, prefer=prefer) as one, cluster.open(TWO, prefer=prefer) as two:
        cluster.strangers = {ONE}
        with pytest.raises(PeerDownError, match="refuses this node: node 1 is not in the layout"):
            await one.open_stream(TWO)
        assert not two.statuses()


@both_ways
@in_time
async def test_a_node_that_is_removed_is_cut_off_within_seconds(prefer):
    cluster = Cluster()
    async with open_nodes(cluster, prefer=prefer) as nodes:
        ours, _ = await nodes.connect()
        cluster.strangers = {ONE}
        with trio.fail_after(60), pytest.raises(trio.BrokenResourceError):
            await ours.receive_some()
        with pytest.raises(PeerDownError):
            await nodes.one.open_stream(TWO)


@both_ways
@in_time
async def test_a_node_with_a_certificate_of_another_authority_is_refused(prefer):
    cluster = Cluster()
    stranger = issue(make_authority(CLUSTER, NOW_MS), ONE)
    async with cluster.open(ONE, prefer=prefer, credentials=stranger) as one:
        async with cluster.open(TWO, prefer=prefer) as two:
            for caller, called in ((one, TWO), (two, ONE)):
                with pytest.raises(PeerDownError, match="certificate"):
                    await caller.open_stream(called)
            assert not one.statuses()
            assert not two.statuses()


@both_ways
@pytest.mark.parametrize("days", [0, -400])
@in_time
async def test_the_key_of_the_authority_is_not_enough_to_impersonate_a_member(prefer, days):
    cluster = Cluster()
    cluster.pins[ONE] = key_fingerprint(issue(cluster.authority, ONE).certificate)
    forged = issue(cluster.authority, ONE, now_ms=NOW_MS + days * 86_400_000)
    async with cluster.open(ONE, prefer=prefer, credentials=forged) as one:
        async with cluster.open(TWO, prefer=prefer) as two:
            with pytest.raises(PeerDownError):
                await one.open_stream(TWO)
            with pytest.raises(PeerRefusedError, match="the key that the layout pins") as caught:
                await two.open_stream(ONE)
            assert caught.value.wall_ms is None
            assert not two.statuses()


@both_ways
@in_time
async def test_a_node_of_another_cluster_is_refused(prefer):
    cluster = Cluster()
    stranger = issue(cluster.authority, ONE, cluster=ClusterId(b"x" * 16))
    async with cluster.open(ONE, prefer=prefer, credentials=stranger) as one:
        async with cluster.open(TWO, prefer=prefer):
            with pytest.raises(PeerDownError, match="belongs to cluster"):
                await one.open_stream(TWO)


@both_ways
@in_time
async def test_another_node_at_the_address_is_not_taken_for_the_peer(prefer):
    cluster = Cluster()
    async with cluster.open(ONE, prefer=prefer) as one, cluster.open(TWO, prefer=prefer):
        cluster.addresses[3] = cluster.addresses[TWO]
        with pytest.raises(PeerDownError, match="is node 2"):
            await one.open_stream(3)


@both_ways
@in_time
async def test_a_peer_that_restarts_at_another_address_is_found_again(prefer):
    cluster = Cluster()
    async with cluster.open(ONE, prefer=prefer) as one:
        for _ in range(2):
            async with cluster.open(TWO, prefer=prefer) as two, serving(two):
                assert await ask(one, TWO) == b"hello"
            await until(lambda: not one.statuses())
            with pytest.raises(PeerDownError):
                await one.open_stream(TWO)


class Hosts(trio.abc.HostnameResolver):
    """What /etc/hosts would say: the addresses of each name."""

    def __init__(self, **names):
        self.names = names

    async def getaddrinfo(self, host, *asked):
        found = self.names.get(host.decode(), ())
        if not found:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [info for address in found for info in socket.getaddrinfo(address, *asked)]

    async def getnameinfo(self, sockaddr, flags):
        raise NotImplementedError


@both_ways
@in_time
async def test_a_peer_whose_name_resolves_to_a_new_address_is_found_again(prefer):
    cluster, hosts = Cluster(), Hosts()
    trio.socket.set_custom_hostname_resolver(hosts)
    async with cluster.open(ONE, prefer=prefer) as one:
        for address in ("127.0.0.2", "127.0.0.3"):
            async with cluster.open(TWO, prefer=prefer, listen=f"{address}:0") as two, serving(two):
                cluster.addresses[TWO] = two.address.replace(address, "two")
                with pytest.raises(PeerDownError):
                    await ask(one, TWO)  # the name still resolves to the old address
                hosts.names["two"] = [address]
                assert await ask(one, TWO) == b"hello"
            await until(lambda: not one.statuses())


@both_ways
@in_time
async def test_the_responsive_address_of_a_name_is_used(prefer):
    cluster = Cluster()
    trio.socket.set_custom_hostname_resolver(Hosts(two=["127.0.0.2", "127.0.0.3"]))
    async with cluster.open(ONE, prefer=prefer) as one:
        async with cluster.open(TWO, prefer=prefer, listen="127.0.0.3:0") as two, serving(two):
            port = int(two.address.rpartition(":")[2])
            cluster.addresses[TWO] = f"two:{port}"
            with socket.socket(type=socket.SOCK_DGRAM) as silent:
                silent.bind(("127.0.0.2", port))
                assert await ask(one, TWO) == b"hello"


@in_time
async def test_new_credentials_are_used_without_a_restart():
    cluster = Cluster()
    async with open_nodes(cluster) as nodes:
        ours, theirs = await nodes.connect()
        cluster.runtime.now_ms += 100 * 86_400_000
        with pytest.raises(PeerDownError, match="expired"):
            await nodes.one.open_stream(TWO, Traffic.SHARDS)
        for node, transport in ((ONE, nodes.one), (TWO, nodes.two)):
            fresh = issue(cluster.authority, node, now_ms=cluster.runtime.now_ms)
            transport.replace_credentials(fresh)
        await nodes.connect(Traffic.SHARDS)
        await ours.send_all(b"still up")
        assert await theirs.receive_some() == b"still up"


@in_time
async def test_a_transport_without_a_port_dials_but_cannot_be_dialled():
    cluster = Cluster()
    async with cluster.open(ONE, listen="") as one, cluster.open(TWO) as two, serving(two):
        with pytest.raises(PeerDownError, match="no address"):
            await two.open_stream(ONE)
        assert await ask(one, TWO) == b"hello"


@in_time
async def test_a_closed_transport_cannot_reach_any_peer():
    async with open_nodes() as nodes:
        one = nodes.one
    with pytest.raises(PeerDownError, match="the node is stopping"):
        await one.open_stream(TWO)


@in_time
async def test_a_port_that_is_in_use_is_reported():
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        with pytest.raises(ConfigError, match="cannot listen for peers"):
            async with Cluster().open(ONE, listen=address):
                pass


@in_time
async def test_a_node_receives_nothing_while_it_is_cut_off():
    async with open_nodes() as nodes, serving(nodes.one), serving(nodes.two):
        ways = (nodes.one, TWO), (nodes.two, ONE)

        async def is_heard(transport, peer):
            with trio.move_on_after(1), suppress(PeerDownError, trio.BrokenResourceError):
                return await ask(transport, peer) == b"hello"
            return False

        assert await ask(nodes.one, TWO) == b"hello"
        nodes.one.cut_off(is_cut_off=True)
        for way in ways:
            assert not await is_heard(*way)
        nodes.one.cut_off(is_cut_off=False)
        for way in ways:
            while not await is_heard(*way):  # noqa: ASYNC110
                await trio.sleep(0.1)


@both_ways
@pytest.mark.parametrize("days", [-400, 400])
@in_time
async def test_nodes_separated_by_clock_skew_learn_the_time_of_the_other(prefer, days):
    cluster = Cluster()
    misdated = issue(cluster.authority, TWO, now_ms=NOW_MS + days * 86_400_000)
    async with (
        cluster.open(ONE, prefer=prefer) as one,
        cluster.open(TWO, credentials=misdated, prefer=prefer) as two,
    ):
        for caller, called in ((one, TWO), (two, ONE)):
            with pytest.raises(PeerRefusedError, match="compare the clocks") as caught:
                await caller.open_stream(called)
            assert caught.value.wall_ms == NOW_MS
            assert not one.statuses()
            assert not two.statuses()
