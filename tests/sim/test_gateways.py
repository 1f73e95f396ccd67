"""Gateways take part in their node's maintenance, revocations, clock checks and healing."""

from functools import partial
from random import Random

import pytest
import trio

from cluster.base.clock import MAX_SKEW_MS, Ballot
from cluster.node.queries import ProcessQuery
from cluster.rpc.messages import Ping, Pong
from cluster.rpc.replay import WINDOW
from cluster.transport.base import Traffic
from tests.sim.gateways import GATEWAYS
from tests.sim.quiet_gateways import FIRST, SECOND, THIRD, in_quiet_world
from tests.support.sim.content import put_request

pytestmark = pytest.mark.sim


class _Watch(ProcessQuery[None], frozen=True):
    name: str


def test_maintenance_waits_for_an_upload_in_a_gateway_of_another_node():
    async def work(world, bucket):
        gateway, maintenance = world.gateways[SECOND, 0], world.processes[FIRST].core.maintenance
        notices = gateway.store.context.stop_notices
        ticket = notices.begin_upload()
        assert "still in flight (1)" in (await maintenance.enter()).reason
        notices.end_upload(ticket, trio.current_time(), lacks_shards=False)
        gateway.is_hung = True  # its uploads are now unknown
        assert "still in flight (1)" in (await maintenance.enter()).reason
        gateway.is_hung = False
        assert await maintenance.enter() is None

        # Also a gateway that starts later leaves out the drives of that node, until the maintenance ends.
        gateway.die()
        gateway = world.start_gateway(SECOND, 0)
        await gateway.is_serving.wait()
        put = partial(gateway.store.put, bucket, b"key")
        assert (await put(put_request((1, 20_000), Random(1)))).parts[0].staged.bit_count() == 4
        await maintenance.leave()
        assert (await put(put_request((2, 20_000), Random(1)))).parts[0].k == 4

    in_quiet_world(work)


def test_a_revocation_holds_in_every_gateway_of_the_cluster_when_it_is_acknowledged():
    async def work(world, _):
        for process in world.processes.values():
            process.core.vault.open(bytes(32))
        directory = world.processes[FIRST].core.directory
        await directory.add_user("ann")
        key = (await directory.access_keys.create("ann")).access_key
        lookups = [incarnation.core.credentials for incarnation in world.gateways.values()]
        assert all([await one.find(key) for one in lookups])
        await directory.access_keys.remove(key)
        assert not any([await one.find(key) for one in lookups])

    in_quiet_world(work)


def test_a_gateway_doubts_a_clock_from_the_moment_of_its_jump():
    async def work(world, _):
        storage, gateway = world.processes[THIRD], world.gateways[THIRD, 1].core
        assert not gateway.clock_verdict().doubt
        storage.runtime.jumped_ms = 100 * MAX_SKEW_MS
        assert gateway.clock_verdict().doubt
        await trio.sleep(5)
        assert gateway.clock_verdict().doubt == storage.core.clock_verdict().doubt != ""
        storage.runtime.jumped_ms = 0
        await trio.sleep(5)
        assert not gateway.clock_verdict().doubt

    in_quiet_world(work)


def test_a_gateway_that_hangs_is_given_up():
    async def work(world, _):
        world.gateways[FIRST, 0].is_hung = True
        with trio.fail_after(15):
            await world.gateways[FIRST, 0].died.wait()
        assert not world.gateways[FIRST, 1].died.is_set()

    in_quiet_world(work)


def test_a_new_gateway_has_the_hybrid_clock_of_its_node_before_any_ping_is_answered():
    async def work(world, _):
        clock = world.processes[FIRST].core.clock
        ahead = Ballot(clock.tick().hlc + 86_400_000, 0, 0)
        clock.advance_past(ahead)
        world.gateways[FIRST, 0].die()
        gateway = world.start_gateway(FIRST, 0)
        while gateway.core is None:  # noqa: ASYNC110 - half a network delay
            await trio.sleep(0.0005)
        assert gateway.core.clock.tick() > ahead

    in_quiet_world(work)


def test_the_replacement_of_a_gateway_speeds_up_anti_entropy_on_all_nodes():
    """The former gateway may have died before it stored the hints for its last writes."""

    async def work(world, _):
        counters = [process.core.healing._count_outages for process in world.processes.values()]
        await trio.sleep(1)
        before = [count() for count in counters]
        world.gateways[FIRST, 0].die()
        world.start_gateway(FIRST, 0)
        await trio.sleep(3)
        assert [count() - 1 for count in counters] == before

    in_quiet_world(work)


def test_a_gateway_that_starts_for_a_load_does_not_speed_up_anti_entropy():
    async def work(world, _):
        counters = [process.core.healing._count_outages for process in world.processes.values()]
        await trio.sleep(1)
        before = [count() for count in counters]
        await world.start_gateway(FIRST, GATEWAYS).is_serving.wait()
        await trio.sleep(3)
        assert [count() for count in counters] == before

    in_quiet_world(work)


def test_a_gateway_that_is_slow_to_start_delays_no_revocation_and_no_stop():
    async def work(world, _):
        await trio.sleep(1)
        world.start_gateway(FIRST, GATEWAYS).is_hung = True
        await trio.sleep(1)
        with trio.fail_after(0.5):
            reports = await world.processes[FIRST].core.gateways.sync()
        assert len(reports) == GATEWAYS
        assert None not in reports

    in_quiet_world(work)


@pytest.mark.long
def test_a_new_gateway_is_asked_the_recent_queries_only():
    """A process records for a watch only while it is asked, so it would miss the requests before the next query."""

    async def work(world, _):
        group = world.processes[FIRST].core.gateways
        await group.ask(_Watch("ended"))
        await trio.sleep(60)
        await group.ask(_Watch("running"))
        received = []

        async def send(query):
            received.append(query)
            return b""

        await group.introduce(GATEWAYS, send)
        assert received == [_Watch("running").encode()]

    in_quiet_world(work)


def test_rpcs_to_other_nodes_do_not_make_a_delayed_rpc_a_duplicate():
    async def work(world, bucket):
        peers, ping = world.processes[FIRST].peers, Ping({}, is_from_gateway=False)
        second = peers.node(SECOND)
        delayed = second.encode(ping, 10)
        for _ in range(WINDOW):
            peers.node(THIRD).encode(ping, 10)
        await second.ask(ping)
        call = await second.open(Traffic.CALLS)
        await call.send(delayed)
        assert isinstance(await second.receive(call), Pong)
        await call.abandon()

    in_quiet_world(work)


@pytest.mark.long
def test_the_traffic_between_idle_nodes_does_not_grow_with_their_gateways():
    async def count_bytes(world):
        await trio.sleep(2)
        link = world.network.link(FIRST, SECOND)
        before = link.sent
        await trio.sleep(15)
        return link.sent - before

    async def work(world, _):
        with_two = await count_bytes(world)
        for number in range(2, 16):
            world.start_gateway(FIRST, number)
        assert await count_bytes(world) < 1.1 * with_two

    in_quiet_world(work)


def test_a_gateway_learns_at_once_that_a_peer_is_down_or_back():
    async def work(world, _):
        peer = world.gateways[FIRST, 0].core.peers.node(THIRD)
        world.network.partition(FIRST, THIRD)
        await trio.sleep(2.05)
        assert not peer.is_up
        world.network.heal()
        await world.processes[FIRST].peers.node(THIRD).wait_up()
        with trio.fail_after(0.1):
            await peer.wait_up()

    in_quiet_world(work)


def test_a_gateway_watches_the_peers_itself_while_its_storage_process_is_silent():
    async def work(world, _):
        gateway = world.gateways[FIRST, 0]
        world.network.block(FIRST, FIRST)
        await trio.sleep(12)
        gateway.is_hung = True  # it gets no more news
        world.network.partition(FIRST, THIRD)
        await trio.sleep(2.05)
        assert [gateway.core.is_up(node) for node in (SECOND, THIRD)] == [True, False]

    in_quiet_world(work)


@pytest.mark.long
@pytest.mark.parametrize(("delay", "heard_at"), [(10, lambda: 0), (60, trio.current_time)])
def test_a_busy_gateway_is_kept_if_it_answers_late_or_sends_other_bytes(delay, heard_at):
    async def work(world, _):
        async def send(state):
            await trio.sleep(delay)
            return await world.gateways[FIRST, 0].core.apply(state)

        with pytest.raises(trio.TooSlowError), trio.fail_after(25):
            await world.processes[FIRST].core.gateways.follow(send, heard_at)

    in_quiet_world(work)
