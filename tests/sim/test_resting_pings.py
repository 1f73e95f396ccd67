"""An idle cluster rarely pings, and still notices failures in time (ADR 25)."""

from collections import Counter

import pytest
import trio

from cluster.rpc.messages import StopIntent
from cluster.rpc.node import PeerSettings, RemoteNode
from tests.support.objects.local_store import put_request
from tests.support.sim.network import LinkSettings
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, scripted_scenario

pytestmark = pytest.mark.sim
FIRST, SECOND, THIRD = 1, 2, 3
REST_SECONDS = PeerSettings().rest_seconds
TIMEOUT_SECONDS = 1.5  # after which this world finds a silent peer down, if it pings all the time
# seconds after a ping
PHASES = (
    0.2,
    pytest.param(REST_SECONDS / 2, marks=pytest.mark.long),
    pytest.param(REST_SECONDS - 0.2, marks=pytest.mark.long),
)


def run_at_rest(work, seconds_after_ping=1.0):
    """Runs `work(world, core, bucket)` in a cluster that has been idle for a while."""

    async def rest_and_work(world):
        core = world.processes[FIRST].core
        bucket = await core.store.create_bucket("sim", "root", b"")
        await trio.sleep(2 * REST_SECONDS)
        peer = core.peers.node(THIRD)
        pongs = peer.view.pongs
        while peer.view.pongs == pongs:  # noqa: ASYNC110 - a simulator may poll
            await trio.sleep(0.1)
        await trio.sleep(seconds_after_ping)
        await work(world, core, bucket)

    links = LinkSettings(idle_seconds=600)  # only the failure detector notices a partition
    simulate(scripted_scenario(Plan(links=links), rest_and_work, 1), seed=1)


def test_idle_nodes_ping_each_other_four_times_a_minute(monkeypatch):
    requests = Counter()
    encode = RemoteNode.encode

    def count_and_encode(self, request, seconds):
        requests[type(request).__name__] += 1
        return encode(self, request, seconds)

    async def work(world, core, bucket):
        monkeypatch.setattr(RemoteNode, "encode", count_and_encode)
        await trio.sleep(60)

    run_at_rest(work)
    directed_pairs = 6
    assert 3 * directed_pairs <= requests["Ping"] <= 5 * directed_pairs


@pytest.mark.long
@pytest.mark.parametrize("seconds", [100, 105, 110])
def test_the_pings_rest_during_a_long_outage_and_the_return_shows_at_once(seconds):
    async def work(world, core, bucket):
        world.cut_off(THIRD)
        await trio.sleep(seconds - 30)
        assert core.peers.is_offline(THIRD)
        pongs = core.peers.node(SECOND).view.pongs
        await trio.sleep(30)
        assert core.peers.node(SECOND).view.pongs - pongs <= 5
        world.network.heal()
        with trio.fail_after(2 * TIMEOUT_SECONDS):
            await world.settle()

    run_at_rest(work)


@pytest.mark.parametrize("phase", PHASES)
def test_a_silent_failure_shows_without_any_request(phase):
    async def work(world, core, bucket):
        world.cut_off(THIRD)
        await trio.sleep(REST_SECONDS + TIMEOUT_SECONDS)
        assert not core.is_up(THIRD)
        assert not world.processes[SECOND].core.is_up(THIRD)
        assert world.processes[THIRD].core.describe_lost_quorum()
        assert not core.describe_lost_quorum()
        world.network.heal()
        with trio.fail_after(2 * TIMEOUT_SECONDS):
            await world.settle()

    run_at_rest(work, phase)


@pytest.mark.parametrize("size", [100, 5000, 1_000_000])
@pytest.mark.parametrize("phase", PHASES)
def test_the_first_request_after_a_silent_failure_waits_no_longer_than_the_timeout(phase, size):
    async def work(world, core, bucket):
        world.cut_off(THIRD)
        began_at = trio.current_time()
        with trio.fail_after(TIMEOUT_SECONDS + 0.2):
            await core.store.put(bucket, b"key", put_request(bytes(size)))
        await trio.sleep_until(began_at + TIMEOUT_SECONDS + 0.2)
        assert not core.is_up(THIRD)

    run_at_rest(work, phase)


def test_a_stop_is_refused_at_once_if_two_other_nodes_have_lost_each_other():
    async def work(world, core, bucket):
        assert await core.stop_gate.check([FIRST]) is None
        await trio.sleep(2)
        world.network.partition(SECOND, THIRD)
        outlooks = await core.stop_gate.announce([FIRST], StopIntent.ASK)
        assert "not all nodes reach" in core.stop_gate.find_shortfall([FIRST], outlooks).reason

    run_at_rest(work)


def test_the_peers_learn_the_watermarks_of_a_write_at_once():
    async def work(world, core, bucket):
        await core.store.put(bucket, b"key", put_request(bytes(5000)))
        written = {drive.drive_id: drive.watermark.durable for drive in world.drives()}
        await trio.sleep(1)
        for observer, host in ((FIRST, THIRD), (THIRD, FIRST)):
            known = world.processes[observer].core.peers.node(host).watermarks
            for drive in world.drives_on(host):
                assert known[drive.drive_id].durable >= written[drive.drive_id]

    run_at_rest(work)


def test_a_restart_between_two_pings_counts_as_an_outage():
    """The peer may have lost hints, so the anti-entropy scan must not wait for its next pass."""

    async def work(world, core, bucket):
        detector = core.peers.node(THIRD).monitor.detector
        outages = detector.outages
        world.crash(THIRD)
        world.start(THIRD)
        await trio.sleep(2)
        assert detector.is_up
        assert detector.outages == outages + 1

    run_at_rest(work)
