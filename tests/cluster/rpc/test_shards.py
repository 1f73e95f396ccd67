"""Shard transfers to a peer are bounded, and a shard that is truncated or damaged in transit is never stored."""

import pytest
import trio
import trio.testing

from cluster.drives.drive import DriveError, DriveState, ShardMissingError
from cluster.register.messages import (
    Failed,
    Value,
)
from cluster.rpc import messages as rpc
from cluster.transport.mux.frames import STREAM_WINDOW
from tests.support.drives.benches import header, stage
from tests.support.sim.network import LinkSettings
from tests.support.transport.pair import (
    HERE,
    THERE,
    ask,
    between_two_nodes,
)

# -- a peer that comes and goes


@between_two_nodes()
async def test_a_peer_that_cannot_be_reached_is_missing_until_it_answers_again(pair):
    drive = pair.drives[0]
    assert drive.state is DriveState.ACTIVE
    pair.network.partition(HERE, THERE)
    await trio.sleep(5)
    assert drive.state is DriveState.MISSING
    assert isinstance(await ask(drive), Failed)
    with pytest.raises(DriveError):
        drive.open_stage(header(), 0)
    status = await drive.status()
    assert status.state is DriveState.MISSING
    assert "node 2" in status.reason
    pair.network.heal()
    await trio.sleep(5)
    assert drive.state is DriveState.ACTIVE
    assert isinstance(await ask(drive), Value)


@between_two_nodes()
async def test_a_drive_that_fails_is_known_by_the_next_ping(pair):
    pair.bare[0].fail("its head fell off")
    await trio.sleep(2)
    assert pair.drives[0].state is DriveState.FAULTY
    assert pair.drives[1].state is DriveState.ACTIVE


# -- shards


@between_two_nodes()
async def test_shards_of_a_chunk_share_one_rpc_and_a_hung_drive_delays_no_other(pair):
    blocks, done, requests = [bytes([7]) * 65536, b"rest"], [], []
    encode = pair.node.encode

    def counting(request, seconds):
        if isinstance(request, rpc.TransferShards):
            requests.append(request)
        return encode(request, seconds)

    pair.node.encode = counting

    async def write(drive):
        await drive.open_stage(header(), 0).close(bytes(32), blocks)
        done.append(drive)

    async def read(drive):
        assert await drive.read_blocks(header(), 0, [65536, 4]) == blocks
        done.append(drive)

    for operation in (write, read):
        done.clear()
        pair.bare[0].faults.hung = True
        with trio.move_on_after(1.1):
            async with trio.open_nursery() as nursery:
                for drive in pair.drives:
                    nursery.start_soon(operation, drive)
                await trio.sleep(1)
                assert done == [pair.drives[1]]
        await trio.sleep(1)
        assert pair.server._active_calls == 0
    assert len(requests) == 2
    assert all(len(request.operations) == 2 for request in requests)


@between_two_nodes()
async def test_an_operation_that_fails_or_is_cancelled_does_not_affect_its_rpc(pair):
    await stage(pair.drives[1], header(), [b"bytes"])
    pair.bare[1].faults.read_seconds = 1.0

    async def read_missing(seconds):
        with trio.move_on_after(seconds), pytest.raises(ShardMissingError):
            await pair.drives[0].read_blocks(header(), 0, [5])

    async def read():
        assert await pair.drives[1].read_blocks(header(), 0, [5]) == [b"bytes"]

    for seconds in (10, 0):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(read_missing, seconds)
            nursery.start_soon(read)


@between_two_nodes(links=LinkSettings(window=STREAM_WINDOW))
async def test_a_slow_drive_slows_its_writer_down(pair):
    """The writer is ahead of the drive by the stream's window at most."""
    written, resume = [], trio.Event()
    open_stage = pair.bare[0].open_stage

    def slow(*args):
        inner = open_stage(*args)
        write = inner.write

        async def waiting(blocks):
            written.append(sum(map(len, blocks)))
            await resume.wait()
            await write(blocks)

        inner.write = waiting
        return inner

    pair.bare[0].open_stage = slow
    blocks = [bytes([i]) * 65536 for i in range(64)]
    sent = 0

    async def write():
        nonlocal sent
        writing = pair.drives[0].open_stage(header(), 0)
        for run in range(0, 64, 8):
            await writing.write(blocks[run : run + 8])
            sent += 8 * 65536
        await writing.close(bytes(16 * 64))

    pair.nursery.start_soon(write)
    await trio.sleep(10)
    assert len(written) == 1
    assert sent - written[0] <= STREAM_WINDOW
    resume.set()
    await trio.sleep(10)
    assert sum(written) == sent == 64 * 65536
    got = await pair.drives[0].read_blocks(header(), 0, [65536] * 64)
    assert [bytes(block) for block in got] == blocks


@between_two_nodes(links=LinkSettings(bandwidth=1e6))
async def test_an_aborted_stage_leaves_nothing_on_either_side(pair):
    aborted = []
    open_stage = pair.bare[0].open_stage

    def recording(*args):
        inner = open_stage(*args)
        abort = inner.abort

        def noted():
            aborted.append(end)
            abort()

        inner.abort = noted
        return inner

    pair.bare[0].open_stage = recording
    for end in ("abort", "cancel", "cut"):
        writing = pair.drives[0].open_stage(header(), 0)
        with trio.move_on_after(0.3):
            await writing.write([bytes(65536)])
            if end == "cancel":
                await writing.write([bytes(65536)] * 32)
        await trio.sleep(0.2)
        if end == "cut":
            pair.network._connection(HERE, THERE).break_off()
        writing.abort()
        with pytest.raises(DriveError):
            await writing.write([b"x"])
        await trio.sleep(3)
    assert aborted == ["abort", "cancel", "cut"]
    assert pair.server._active_calls == 0
    with pytest.raises(ShardMissingError):
        await pair.drives[0].read_blocks(header(), 0, [10])


@between_two_nodes()
async def test_an_abort_reaches_the_peer_although_the_running_write_succeeds(pair):
    """A write that has passed its last checkpoint does not notice that its task is cancelled."""
    writing = pair.drives[0].open_stage(header(), 1 << 20)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(writing.write, [bytes(65536)])
        await trio.testing.wait_all_tasks_blocked()
        assert nursery.child_tasks
        writing.abort()
    await trio.sleep(3)
    assert pair.server._active_calls == 0


@between_two_nodes()
async def test_a_block_damaged_in_transit_is_never_stored_or_served(pair):
    blocks = [bytes(65536), bytes(65536)]
    await stage(pair.drives[0], header(1), blocks)
    link = pair.network.link(HERE, THERE)
    send = link.send

    def damage(pipe, data):
        if data is not None and len(data) > 60_000:
            data = data[:30_000] + b"\x01" + data[30_001:]
        send(pipe, data)

    link.send = damage
    with pytest.raises(DriveError, match="corrupted in transit"):
        await stage(pair.drives[0], header(2), blocks)
    with pytest.raises(DriveError, match="corrupted in transit"):
        await pair.drives[0].open_stage(header(3), 0).close(bytes(32), blocks)
    assert len(pair.bare[0].disk.shards) == 1
    link.send, back = send, pair.network.link(THERE, HERE)
    send = back.send
    back.send = damage
    with pytest.raises(DriveError, match="corrupted in transit"):
        await pair.drives[0].read_blocks(header(1), 0, [65536, 65536])
