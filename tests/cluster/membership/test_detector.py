"""The failure detector: its rules, and what a caller sees of a peer that hangs, is busy, or returns."""

from contextlib import suppress

import pytest
import trio

from cluster.base.estimates import Patience
from cluster.membership.detector import DetectorSettings, FailureDetector
from cluster.membership.monitor import PeerChanged, PeerMonitor
from cluster.node.settings import core_settings
from cluster.rpc import messages as rpc
from cluster.rpc.errors import CALL_ERRORS
from cluster.rpc.framing import frame_message
from cluster.rpc.node import PeerSettings
from cluster.rpc.server import ServingSettings
from cluster.state.config import Config
from cluster.transport.base import PeerDownError, WrongCertificateError
from tests.support.sim.run import simulate
from tests.support.transport.pair import HERE, THERE, between_two_nodes, open_pair

SETTINGS = DetectorSettings(ping_seconds=1, ping_timeout_seconds=2, suspect_seconds=30)


@pytest.mark.parametrize(
    ("is_up", "heard_at", "sent_at", "deadline"),
    [
        (True, 10, 11, 13),
        (True, 10, 10, 13),  # an early ping does not shorten the silence that is allowed
        (True, 10, 20, 22),  # a late one gets its whole timeout
        (True, 12, 11, 15),  # another call was answered meanwhile
        (False, 10, 20, 23),  # a connection has to be made first
    ],
)
def test_the_deadline_of_a_ping(is_up, heard_at, sent_at, deadline):
    detector = FailureDetector(SETTINGS, 0, "new")
    if is_up:
        detector.on_answer(1)
    detector.reset_silence(heard_at)
    assert detector.deadline(sent_at) == deadline


def test_a_peer_is_suspected_after_one_long_outage():
    detector = FailureDetector(SETTINGS, 0, "new")
    assert [detector.is_suspect(now) for now in (29, 30)] == [False, True]
    assert [detector.on_answer(now) for now in (40, 41)] == [True, False]
    assert not detector.is_suspect(100)
    assert [detector.on_failure(now, "gone") for now in (100, 120)] == [True, False]
    assert [detector.is_suspect(now) for now in (129, 130)] == [False, True]
    assert (detector.outages, detector.reason) == (1, "gone")


def test_the_wrong_certificate_of_a_new_peer_is_logged_only_if_it_stays():
    async def refuse(_source, _target):
        await trio.lowlevel.checkpoint()
        raise WrongCertificateError("it is signed by another authority")

    async def main(rng, _trace):
        async with trio.open_nursery() as nursery:
            pair = open_pair(rng, nursery, 0, None, None, None)
            pair.network.open_stream = refuse
            nursery.start_soon(pair.node.run)
            await trio.sleep(5)
            assert pair.here.events == []
            assert "another authority" in pair.node.reason
            await trio.sleep(120)
            (event,) = pair.here.events
            assert "another authority" in event.reason
            nursery.cancel_scope.cancel()

    simulate(main, seed=1, limit=10_000)


@pytest.mark.parametrize("phase", [0.0, 0.3, 0.7])
@pytest.mark.parametrize("lost", [(HERE, THERE), (THERE, HERE)])
def test_a_call_waits_two_seconds_at_most_for_a_peer_that_hangs(lost, phase):
    @between_two_nodes()
    async def test(pair):
        await trio.sleep(phase)
        pair.network.block(*lost)
        began = trio.current_time()
        with pytest.raises(PeerDownError, match="does not answer"), pair.node.while_up():
            await trio.sleep_forever()
        assert 1.2 < trio.current_time() - began < 2.02
        await trio.sleep(20)
        pair.network.heal()
        with trio.fail_after(2):
            await pair.node.wait_up()
        changes = [event.is_up for event in pair.here.events if isinstance(event, PeerChanged)]
        assert changes == [True, False, True]

    test()


@between_two_nodes()
async def test_a_peer_that_pauses_for_a_second_stays_up(pair):
    for _ in range(10):
        pair.network.partition(HERE, THERE)
        await trio.sleep(1.1)
        pair.network.heal()
        await trio.sleep(1.3)
    assert pair.node.monitor.detector.outages == 0


@between_two_nodes(bounds=ServingSettings(max_calls=0))
async def test_a_peer_that_is_overloaded_stays_up(pair):
    with suppress(*CALL_ERRORS):
        await pair.node.ask(rpc.AskStatus(pair.bare[0].drive_id))
    await trio.sleep(10)
    assert pair.node.monitor.detector.outages == 0


async def test_a_process_that_was_stalled_does_not_suspect_its_peer(autojump_clock):
    monitor = PeerMonitor(lambda: "peer", SETTINGS, lambda _: None)
    monitor.mark_up()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(monitor.run, trio.sleep_forever, lambda _: None)
        await trio.sleep(1)
        autojump_clock.jump(60)
        await trio.sleep(2.9)
        assert monitor.detector.is_up
        await trio.sleep(0.2)
        assert not monitor.detector.is_up
        nursery.cancel_scope.cancel()


def test_the_peer_timeout_scales_both_intervals_of_a_ping():
    default, longer = (
        core_settings(one, None).peers for one in (Config(), Config(peer_timeout_seconds=10))
    )
    assert default == PeerSettings(call_seconds=2 * Config().drive_timeout_seconds)
    assert (longer.ping_seconds, longer.ping_timeout_seconds) == (3.75, 6.25)


@pytest.mark.parametrize(
    ("delays", "seconds"),
    [([0.001], 2), ([1], 8), ([1, 0.001], 7.2), ([1] + [0.001] * 14, 2), ([100], 30)],
)
def test_the_timeout_follows_the_slowest_recent_answer(delays, seconds):
    patience = Patience(2)
    for delay in delays:
        patience.add(delay)
    assert patience.seconds == pytest.approx(seconds)


async def test_a_process_that_is_always_a_little_late_waits_longer(autojump_clock):
    monitor = PeerMonitor(lambda: "peer", SETTINGS, lambda _: None)
    monitor.mark_up()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(monitor.run, trio.sleep_forever, lambda _: None)
        while monitor.detector.is_up:
            await trio.testing.wait_all_tasks_blocked()
            autojump_clock.jump(0.55)
        assert 5 < trio.current_time() < 7
        nursery.cancel_scope.cancel()


@between_two_nodes()
async def test_a_peer_that_takes_bytes_stays_up_while_the_ping_is_queued_behind_them(pair):
    pair.network.link(HERE, THERE).settings.bandwidth = 1000
    stream = await pair.network.transport(HERE).open_stream(THERE)
    message = frame_message(bytes(20_000))
    for at in range(0, len(message), 500):
        await stream.send_all(message[at : at + 500])
    await trio.sleep(30)
    assert pair.node.monitor.detector.outages == 0


@between_two_nodes()
async def test_a_peer_that_becomes_slow_stays_up_and_is_later_passed_over_as_fast_as_before(pair):
    for delay in (0.5, 3, 10, 0.001, 0.001):
        pair.network.link(THERE, HERE).settings.delay = delay
        await trio.sleep(20)
    assert pair.node.monitor.detector.outages == 0
    pair.network.partition(HERE, THERE)
    with pair.node.watching():
        await trio.sleep(2.02)
    assert not pair.node.is_up
