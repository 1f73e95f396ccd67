"""The records of hot keys are read from memory, and never after somebody has written to them."""

from functools import partial

import pytest
import trio
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import NodeId, RowKey
from cluster.drives.rows.write_counts import count_writes
from cluster.layout.document import ErasureSet, Position
from cluster.metadata.table import Reading, RegisterRef
from cluster.objects.recent_reads import RecentReads
from cluster.objects.shown_reads import SLOT_BYTES, ShownReads
from cluster.register.records import BOTTOM, BodyId, BodyRef, KeyState
from tests.contracts.benches import inline, version
from tests.objects.local_store import open_store, put_request, read_all
from tests.objects.test_bucket_lookups import Counting
from tests.sim.cluster import NODES
from tests.sim.quiet import quiet_world
from tests.sim.run import simulate
from tests.topology.layouts import drive, make_layout

HOT = 4  # reads after which no drive is asked


def test_a_hot_key_is_read_without_asking_drives_until_any_process_writes_to_it(tmp_path):
    async def main():
        counting = Counting()
        asked = counting.asked
        async with open_store(tmp_path, wrap=counting.wrap) as local:
            here, there = local.store, local.open_another()
            bucket = await here.create_bucket("b", "me", b"")
            for data in (b"first", b"second", b"third"):
                await here.put(bucket, b"key", put_request(data))
                await counting.wait_for_writes()
                for _ in range(HOT):
                    assert await read_all(there, bucket, b"key") == data
                asked.clear()
                assert await read_all(there, bucket, b"key") == data
                assert not asked
            await here.delete(bucket, b"key")
            state = (await there.context.read_key(there.context.key_ref(bucket, b"key"))).state
            assert state.live is None

    trio.run(main)


class Memory:
    """Readings for a budget, with counts that the test sets."""

    def __init__(self, budget):
        self.count = 0
        self.reads = RecentReads(budget, lambda _: (b"", self.count))

    def read(self, name, size=4000):
        """Reads as a store does. Whether it had to ask."""
        ref = RegisterRef(RowKey(name), 0)
        stamp = self.reads.stamp_of(ref)
        if self.reads.find(ref, stamp) is not None:
            return False
        bodies = {BodyId(b"body"): bytes(size)}
        self.reads.keep(ref, stamp, Reading(BALLOT_ZERO, BOTTOM.state, bodies))
        return True


def test_a_key_is_kept_at_once_while_there_is_room_and_then_if_it_is_hot():
    memory = Memory(100_000)
    assert [memory.read(b"first") for _ in range(3)] == [True, False, False]
    for number in range(20):
        assert memory.read(b"filler %d" % number)
    assert [memory.read(b"late") for _ in range(5)] == [True, True, True, False, False]


def test_keys_that_are_read_once_take_no_room_of_hot_ones():
    memory = Memory(100_000)
    assert [memory.read(b"hot") for _ in range(2)] == [True, False]
    for number in range(300):
        assert memory.read(b"cold %d" % number)
        if number % 50 == 0:
            assert not memory.read(b"hot")


def test_the_budget_holds():
    memory = Memory(20_000)
    for number in range(50):
        for _ in range(4):
            memory.read(b"key %d" % number)
    kept = [number for number in reversed(range(50)) if not memory.read(b"key %d" % number)]
    assert kept == [49, 48, 47, 46]
    memory.reads.clear()
    assert [memory.read(b"key %d" % number) for number in (49, 48, 49, 48)] == [
        True,
        True,
        False,
        False,
    ]
    nothing = Memory(0)
    assert all(nothing.read(b"key") for _ in range(10))


class Processes:
    """Two processes of one machine. The first has the drives of set 0, the second those of set 1."""

    def __init__(self):
        nodes = NodeId(1), NodeId(2)
        sets = tuple(
            ErasureSet(set_id, tuple(Position(drive(10 * node + i), node) for i in range(6)))
            for set_id, node in enumerate(nodes)
        )
        layout = replace(make_layout(2, 6, 4, 2, sets=2), sets=sets)
        first = count_writes(nodes, board_bytes=100 * SLOT_BYTES)
        self.writes = [first, first.of(1)]
        self.reads = [
            RecentReads(1 << 20, partial(self.stamp, layout, writes), ShownReads(writes))
            for writes in self.writes
        ]

    def stamp(self, layout, writes, ref):
        return writes.read(layout, ref.set_id, ref.row)

    def read(self, ref, state, bodies=None):
        """As the process does that has the drives."""
        reads = self.reads[ref.set_id]
        reads.keep(ref, reads.stamp_of(ref), Reading(BALLOT, state, bodies or {}))


BALLOT = Ballot(5, 0, 1)
HERE = RegisterRef(RowKey(b"key"), 0)
SMALL = inline(BALLOT, BodyId(b"b" * 16), b"data")
BODIES = {BodyId(b"b" * 16): b"data"}


def test_a_process_serves_small_objects_that_another_has_read_until_somebody_writes():
    processes = Processes()
    first, second = processes.reads
    assert not second.serves(HERE)
    processes.read(HERE, SMALL, BODIES)
    assert second.serves(HERE)
    assert second.find(HERE, second.stamp_of(HERE)) == Reading(BALLOT, SMALL, BODIES)
    processes.writes[0].add(HERE.row)
    assert not second.serves(HERE)
    assert first.find(HERE, first.stamp_of(HERE)) is None


def test_a_process_that_forgets_its_readings_shows_them_no_more_until_it_reads_again():
    processes = Processes()
    first, second = processes.reads
    processes.read(HERE, SMALL, BODIES)
    first.clear()
    assert not first.serves(HERE)
    assert not second.serves(HERE)
    processes.read(HERE, SMALL, BODIES)
    assert second.serves(HERE)


def test_large_objects_are_left_to_the_process_that_has_their_drives():
    processes = Processes()
    part_list = BodyRef(id=BodyId(b"p" * 16), size=100, digest=bytes(16), count=2)
    processes.read(HERE, KeyState(versions=(version(BALLOT, body=part_list),)))
    assert not processes.reads[1].serves(HERE)
    processes.read(HERE, SMALL, {BodyId(b"b" * 16): bytes(SLOT_BYTES)})  # no slot has the room
    assert not processes.reads[1].serves(HERE)


def test_a_reading_that_was_half_written_is_not_taken():
    processes = Processes()
    processes.read(HERE, SMALL, BODIES)
    board = processes.writes[0].boards[0]
    at = bytes(board).index(b"data")
    board[at : at + 1] = b"D"
    assert not processes.reads[1].serves(HERE)


def test_a_hot_key_is_shown_again_after_another_took_its_slot():
    processes = Processes()
    processes.read(HERE, SMALL, BODIES)
    for number in range(1000):
        processes.read(RegisterRef(RowKey(b"key %d" % number), 0), SMALL, BODIES)
    first, second = processes.reads
    assert not second.serves(HERE)
    assert first.find(HERE, first.stamp_of(HERE)) is not None
    assert second.serves(HERE)


def test_where_other_nodes_write_only_the_bytes_of_hot_keys_are_kept():
    reads = RecentReads(100_000, lambda _: None)
    ref, bodies = RegisterRef(RowKey(b"key"), 0), {BodyId(b"body"): b"data"}
    first = Reading(BALLOT_ZERO, BOTTOM.state, bodies)
    for _ in range(3):
        assert reads.recall(ref) is None
        reads.keep(ref, None, first)
    assert reads.recall(ref) is first
    assert reads.find(ref, None) is None  # a quorum has to be asked
    reads.forget(ref)
    assert reads.recall(ref) is None
    for _ in range(5):
        reads.keep(ref, None, Reading(BALLOT_ZERO, BOTTOM.state, {}))
    assert reads.recall(ref) is None


@pytest.mark.sim
def test_a_hot_key_that_another_node_has_written_to_is_read_anew():
    async def main(rng, trace):
        async with quiet_world(rng, trace, delay=0.001, commit=0.001) as (world, bucket):
            here, there, _ = (world.processes[node].store for node in NODES)
            for data in (b"first", b"second", b"third"):
                await here.put(bucket, b"key", put_request(data))
                for _ in range(2 * HOT):
                    assert await read_all(there, bucket, b"key") == data
            known = there.context.recent.recall(there.context.key_ref(bucket, b"key"))
            assert list(known.bodies.values()) == [b"third"]

    simulate(main, seed=1)
