"""RPCs are refused before they act, served once, batched and bounded, and end with the peer."""

from contextlib import suppress
from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import ClusterId, DriveId, NodeId, RowKey
from cluster.base.wire import LAST_PLAUSIBLE_HLC, Refusal
from cluster.drives.drive import DriveError, DriveState
from cluster.engine.index.rows import Batch, HeadRow, pack_bodies
from cluster.register.messages import (
    CHOSEN,
    LIVE,
    Accept,
    Accepted,
    Failed,
    Page,
    Prepare,
    Promise,
    Query,
    Scan,
    StaleEpoch,
    Value,
)
from cluster.register.records import BodyId, BodyRef, KeyState, encode_state
from cluster.rpc import messages as rpc
from cluster.rpc.calls import Call
from cluster.rpc.drive import RemoteDrive
from cluster.rpc.errors import CALL_ERRORS
from cluster.rpc.node import PeerSettings, RefusedError
from cluster.rpc.server import CallMalformed, ServingSettings
from cluster.transport.base import StreamBrokenError, Traffic
from tests.support.drives.benches import header, inline, stage, version
from tests.support.sim.network import LinkSettings
from tests.support.transport.pair import (
    HERE,
    QUERY,
    ROW,
    THERE,
    Answers,
    ask,
    between_two_nodes,
)

# -- header checks


@pytest.mark.parametrize(
    ("changes", "kind"),
    [
        ({"cluster": ClusterId(b"x" * 16)}, Refusal.WRONG_CLUSTER),
        ({"node": NodeId(9)}, Refusal.MALFORMED),
    ],
    ids=lambda value: getattr(value, "value", ""),
)
def test_an_rpc_with_a_wrong_header_is_refused_with_the_reason(changes, kind):
    @between_two_nodes()
    async def test(pair):
        drive = pair.bare[0]
        caller = pair.caller(**changes)
        accepting = Accept(
            row=ROW,
            ballot=Ballot(1, 0, 0),
            epoch=1,
            bucket_epoch=0,
            base=BALLOT_ZERO,
            state=KeyState(),
        )
        pair.nursery.start_soon(caller.run)
        caller.monitor.mark_up()
        await ask(RemoteDrive(caller, drive.drive_id), accepting)
        await trio.sleep(1)
        assert drive.disk.index.rows == {}
        with pytest.raises(RefusedError) as caught:
            await caller.ask(rpc.Ping({}))
        assert caught.value.kind is kind

    test()


@between_two_nodes()
async def test_a_layout_that_is_too_old_is_answered_with_the_newer_epoch(pair):
    await pair.bare[0].layout.keep(7, b"")
    assert await ask(pair.drives[0]) == StaleEpoch(7)


@between_two_nodes()
async def test_a_newer_layout_is_noticed_by_both_sides(pair):
    pair.epochs[HERE] = 3
    await pair.node.ask(rpc.Ping({}))
    assert pair.peer.newer[THERE] == {HERE}
    pair.epochs[THERE] = 5
    await pair.node.ask(rpc.Ping({}))
    assert pair.peer.newer[HERE] == {THERE}


@between_two_nodes()
async def test_a_non_member_is_refused_and_does_not_advance_the_clock(pair):
    pair.peer.members.discard(HERE)
    ahead_ms = pair.here.wall_ms() + 30_000
    pair.here_clock.advance_past(Ballot(ahead_ms, 0, 0))
    for request in (rpc.AskStatus(pair.bare[0].drive_id), rpc.Ping({})):
        with pytest.raises(RefusedError) as caught:
            await pair.node.ask(request)
        assert caught.value.kind is Refusal.STRANGER
    assert pair.there_clock.tick().hlc < ahead_ms


@between_two_nodes()
async def test_a_peer_that_falls_silent_is_down_within_two_seconds(pair):
    pair.network.partition(HERE, THERE)
    await trio.sleep(1.2)
    assert pair.node.is_up
    await trio.sleep(0.81)
    assert not pair.node.is_up


@between_two_nodes()
async def test_a_shard_does_not_wait_for_a_connection_to_a_peer_that_is_down(pair):
    stage = pair.drives[0].open_stage(header(), 0)
    pair.network.partition(HERE, THERE)
    await trio.sleep(100)  # the connection times out
    began = trio.current_time()
    with pytest.raises(DriveError):
        await stage.write([bytes(header().block)])
    assert trio.current_time() == began


@between_two_nodes(settings=PeerSettings(ping_seconds=100.0))
async def test_a_peer_that_was_down_is_up_again_as_soon_as_it_pings(pair):
    assert pair.peer.pings == [HERE]  # a node is told who pings it
    pair.network.partition(HERE, THERE)
    while pair.node.is_up:
        with suppress(*CALL_ERRORS):
            await pair.node.ask(rpc.Ping({}))
    pair.network.heal()
    pair.node.monitor.ping_now()
    with trio.fail_after(60):
        await pair.node.wait_up()


@between_two_nodes(ahead_ms=50_000)
async def test_clocks_merge_in_both_directions(pair):
    assert pair.there_clock.tick() > Ballot(pair.here.wall_ms() - 2000, 0, 0)
    pair.there_clock.advance_past(Ballot(pair.here.wall_ms() + 5000, 3, 0))
    await pair.node.ask(rpc.Ping({}))
    assert pair.here_clock.tick() > Ballot(pair.here.wall_ms() + 4000, 0, 0)


@between_two_nodes()
async def test_a_refusal_carries_the_clock_too(pair):
    pair.there_clock.advance_past(Ballot(pair.here.wall_ms() + 30_000, 0, 0))
    pair.peer.members.discard(HERE)
    with pytest.raises(RefusedError):
        await pair.node.ask(rpc.Ping({}))
    assert pair.here_clock.tick().hlc >= pair.here.wall_ms() + 29_000


@between_two_nodes(ahead_ms=10 * 365 * 86_400_000)
async def test_a_clock_that_is_years_ahead_is_served_and_followed(pair):
    await pair.node.ask(rpc.Ping({}))
    await trio.sleep(0.5)
    assert pair.there_clock.tick().hlc == pytest.approx(pair.here.wall_ms(), abs=100)


@between_two_nodes()
async def test_an_impossible_time_is_refused_and_not_followed(pair):
    pair.here_clock.advance_past(Ballot(LAST_PLAUSIBLE_HLC + 1, 0, 0))
    with pytest.raises(RefusedError) as caught:
        await pair.node.ask(rpc.Ping({}))
    assert caught.value.kind is Refusal.MALFORMED
    assert pair.there_clock.tick().hlc < pair.here.wall_ms() + 1000


@between_two_nodes(links=LinkSettings(duplicate=1.0))
async def test_a_duplicate_rpc_is_executed_once(pair):
    stages = []
    drive = pair.bare[0]
    open_stage = drive.open_stage
    drive.open_stage = lambda *args: stages.append(args) or open_stage(*args)
    prepare = Prepare(
        row=ROW, ballot=Ballot(pair.here.wall_ms() + 1, 0, 1), epoch=1, bucket_epoch=0
    )
    asked = []
    submit = drive.submit
    drive.submit = lambda *args: asked.append(args) or submit(*args)
    # The second copy may overtake the first, which is then the one that is refused.
    assert isinstance(await ask(pair.drives[0], prepare), Promise | Failed)
    with suppress(DriveError):
        await stage(pair.drives[0], header(), [bytes(1000)])
    await trio.sleep(1)
    assert pair.network.duplicates > 2
    assert len(stages) == len(asked) == 1


@between_two_nodes(bounds=ServingSettings(max_calls=3))
async def test_a_node_takes_a_bounded_number_of_rpcs(pair):
    pair.bare[0].faults.hung = True
    for _ in range(3):
        pair.nursery.start_soon(give_up_after, 5, pair.drives[0].read_blocks, header(), 0, [10])
    await trio.sleep(0.1)
    with pytest.raises(RefusedError) as caught:
        await pair.node.ask(rpc.AskStatus(pair.bare[1].drive_id))
    assert caught.value.kind is Refusal.OVERLOADED
    await trio.sleep(6)
    # The server was notified of the cancellation, and has capacity again.
    assert (await pair.drives[1].status()).state is DriveState.ACTIVE


async def give_up_after(seconds, call, *args):
    with trio.move_on_after(seconds):
        await call(*args)


@between_two_nodes()
async def test_a_malformed_message_ends_only_its_own_rpc(pair):
    for nonsense in (b"GET / HTTP/1.1\r\n\r\n", bytes(100), b"\x01\0\0\0\x01\xff"):
        stream = await pair.network.transport(HERE).open_stream(THERE)
        await stream.send_all(nonsense)
        with pytest.raises(StreamBrokenError):
            await Call(stream).receive_message()
    assert sum(isinstance(event, CallMalformed) for event in pair.there.events) == 3
    assert isinstance(await ask(pair.drives[0]), Value)


@between_two_nodes()
async def test_a_request_that_is_long_on_its_way_is_served(pair):
    call = Call(await pair.network.transport(HERE).open_stream(THERE))
    await trio.sleep(20)
    await call.send(pair.node.encode(rpc.Ping({}), 30))
    assert isinstance(await pair.node.receive(call), rpc.Pong)


# -- register operations


@between_two_nodes()
async def test_operations_of_one_tick_share_one_rpc(pair):
    opened, sent = [], pair.network.link(HERE, THERE)
    open_stream = pair.network.open_stream

    async def counting(*args):
        opened.append(args)
        return await open_stream(*args)

    pair.network.open_stream = counting
    before, answers = sent.sent, [Answers() for _ in range(20)]
    row = RowKey(ROW + bytes(1000))
    for index, answer in enumerate(answers):
        if index % 2 == 0:
            query = Query(row=row, epoch=1, bucket_epoch=0)
        pair.drives[index % 2].submit(query, answer)
    for answer in answers:
        assert isinstance(await answer.first(0.4), Value)
    assert len(opened) == 1
    assert 10_000 < sent.sent - before < 13_000  # one request for both drives is sent once


@between_two_nodes()
async def test_a_long_page_uses_the_connection_for_shards_and_a_short_one_does_not(pair):
    used, transport = [], pair.node._transport

    async def open_stream(peer, traffic, size):
        used.append(traffic)
        return await transport.open_stream(peer, traffic, size)

    pair.node._transport = SimpleNamespace(open_stream=open_stream)
    for limit, is_bulk in (1, False), (1000, True):
        scan = Scan(start=ROW, stop=None, limit=limit, epoch=1, bucket_epoch=0)
        assert isinstance(await ask(pair.drives[0], scan), Page)
        assert (Traffic.SHARDS in used) == is_bulk


@between_two_nodes()
async def test_the_rpc_for_register_operations_ends_when_it_is_idle(pair):
    for _ in range(2):
        assert isinstance(await ask(pair.drives[0]), Value)
        await trio.sleep(3.5)  # between two pings
        streams = pair.network._connection(HERE, THERE).streams
        assert all(stream._closed for stream in streams)


@between_two_nodes()
async def test_a_hung_drive_holds_up_no_answer_of_another(pair):
    pair.bare[0].faults.hung = True
    hung, fine = Answers(), Answers()
    pair.drives[0].submit(QUERY, hung)
    pair.drives[1].submit(QUERY, fine)
    assert isinstance(await fine.first(0.1), Value)
    await trio.sleep(100)
    assert hung == []
    assert not any(pair.node._streams.values())


@between_two_nodes(settings=PeerSettings(max_waiting=5))
async def test_a_full_queue_answers_at_once(pair):
    pair.bare[0].faults.hung = True
    answers = Answers()
    for _ in range(8):
        pair.drives[0].submit(QUERY, answers)
    assert [type(answer) for answer in answers] == [Failed] * 3


@between_two_nodes()
async def test_operations_that_do_not_fit_one_message_go_in_several(pair):
    body = BodyId(b"i" * 16)
    answers = [Answers() for _ in range(5)]
    for index, answer in enumerate(answers):
        ballot = Ballot(pair.here.wall_ms() + index, 0, 1)
        accepting = Accept(
            row=RowKey(ROW + bytes([index])), ballot=ballot, epoch=1, bucket_epoch=0, base=BALLOT_ZERO,
            state=KeyState(versions=(large_version(ballot, body),)), bodies={body: bytes(6 << 20)},
        )  # fmt: skip
        pair.drives[0].submit(accepting, answer)
    for answer in answers:
        assert isinstance(await answer.first(), Accepted)
    assert len(pair.bare[0].disk.index.rows) == 5
    too_large = replace(accepting, bodies={body: bytes(20 << 20)})
    assert isinstance(await ask(pair.drives[0], too_large), Failed)
    assert not any(pair.node._streams.values())


def large_version(ballot, body):
    return version(ballot, body=BodyRef(id=body, size=6 << 20, digest=bytes(16)))


@between_two_nodes()
async def test_a_drive_that_the_peer_has_removed_is_forgotten_before_the_next_ping(pair):
    pair.bare.pop()
    await pair.drives[1].status()
    assert list(pair.node.drives) == [pair.bare[0].drive_id]


@between_two_nodes()
async def test_a_drive_that_the_node_does_not_have_fails(pair):
    stranger = RemoteDrive(pair.node, DriveId(b"x" * 16))
    assert stranger.state is DriveState.MISSING
    assert isinstance(await ask(stranger), Failed)
    with pytest.raises(DriveError):
        await stranger.read_blocks(header(), 0, [10])
    assert (await stranger.status()).state is DriveState.MISSING


@between_two_nodes()
async def test_a_stream_that_is_cut_fails_its_operations_at_once(pair):
    pair.bare[0].faults.hung = True
    answers = Answers()
    pair.drives[0].submit(QUERY, answers)
    await trio.sleep(0.2)
    assert answers == []
    pair.network._connection(HERE, THERE).break_off()
    assert isinstance(await answers.first(0.1), Failed)


@between_two_nodes()
async def test_answers_that_do_not_fit_one_message_come_in_several(pair):
    """Each drive answers a Query for body rows with 6 MiB. An answer of 20 MiB becomes a failure."""
    body = BodyId(b"i" * 16)
    ballot = Ballot(1, 0, 1)
    state = encode_state(inline(ballot, body, b"which is larger than the record says"))
    for drive, size in zip(pair.bare, (6 << 20, 20 << 20), strict=True):
        batch = Batch(bodies={index: bytes(size) for index in range(4)})
        for index in range(4):
            row = RowKey(ROW + bytes([index]))
            batch.heads[row] = HeadRow(
                row, ballot, CHOSEN | LIVE, state, pack_bodies([(body, index)])
            )
        drive.disk.index.apply(batch)
    small, large = [Answers() for _ in range(4)], [Answers() for _ in range(4)]
    for index in range(4):
        query = Query(row=RowKey(ROW + bytes([index])), epoch=1, bucket_epoch=0, bodies=True)
        pair.drives[0].submit(query, small[index])
        pair.drives[1].submit(query, large[index])
    for answers in small:
        assert len((await answers.first()).bodies[body]) == 6 << 20
    for answers in large:
        assert isinstance(await answers.first(), Failed)


@between_two_nodes()
async def test_the_status_of_a_drive_on_an_absent_node_returns_without_waiting(pair):
    pair.network.partition(HERE, THERE)
    await trio.sleep(10)
    begun = trio.current_time()
    status = await pair.drives[0].status()
    assert trio.current_time() == begun
    assert (status.state, f"node {THERE}" in status.reason) == (DriveState.MISSING, True)
    assert pair.node.drives == ()


@between_two_nodes(ahead_ms=20_000)
async def test_a_ping_measures_the_clock_offset_of_a_peer(pair):
    await trio.sleep(2)
    assert pair.node.wall_clock.offset_ms == pytest.approx(-20_000, abs=500)
    assert len(pair.node.drives) == len(pair.bare)


@pytest.mark.parametrize(("is_node_down", "seconds"), [(False, 32), (True, 4)])
def test_the_write_of_a_small_shard_fails_if_no_answer_comes(is_node_down, seconds):
    @between_two_nodes()
    async def test(pair):
        node = pair.caller()
        pair.nursery.start_soon(node.run)
        await node.wait_up()
        drive = RemoteDrive(node, pair.bare[0].drive_id)
        await ask(drive, replace(QUERY, with_shards=True))  # opens the stream
        pair.bare[0].faults.hung = True
        if is_node_down:
            pair.network.partition(HERE, THERE)
        with trio.fail_after(seconds), pytest.raises(DriveError):
            await drive.open_stage(header(), 1).close(bytes(16), [b"x"])

    test()
