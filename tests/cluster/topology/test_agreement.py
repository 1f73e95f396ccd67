"""The layout moves from epoch to epoch, one change at a time, durably, and never back."""

import contextlib
from random import Random

import pytest
import trio
from msgspec.structs import replace

from cluster.base.clock import HybridClock
from cluster.base.errors import OutcomeUnknownError, QuorumError, UnavailableError
from cluster.base.ids import ClusterId, NodeId
from cluster.layout.encoding import encode_layout
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.layout.validation import LayoutError
from cluster.metadata.commit import RegisterSettings
from cluster.metadata.register_client import RegisterClient
from cluster.topology.agreement import (
    LAYOUT_DOCUMENT,
    LayoutAgreement,
    LayoutConflictError,
    LayoutRacedError,
)
from cluster.topology.changes.members import add_node
from cluster.topology.changes.positions import PositionRef, begin_replacement
from cluster.topology.changes.refusals import DriveInUseError
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.run import SimRuntime
from tests.support.topology.layouts import drive_ref, make_layout

LAYOUT = make_layout(3, 1, 2, 1)
FOURTH, FIFTH = (
    NodeEntry(NodeId(4), "n4:1", supported_level=SUPPORTED_LEVEL),
    NodeEntry(NodeId(5), "n5:1", supported_level=SUPPORTED_LEVEL),
)


class World:
    """Three drives on three nodes; each node has its agreement and its register client."""

    def __init__(self, nursery):
        self.runtime = SimRuntime(Random(1))
        self.drives = [
            MemoryDrive(p.drive, self.runtime, nursery, position=i)
            for i, p in enumerate(LAYOUT.partitions[0].positions)
        ]
        self.nodes = [self.node(nursery, drive) for drive in self.drives]

    def node(self, nursery, drive):
        agreement = LayoutAgreement(LAYOUT, lambda: [drive.layout])
        clock = HybridClock(self.runtime.wall_ms, self.runtime.rng.getrandbits(64))
        registers = RegisterClient(
            drives_of=lambda _: self.drives,
            layout=lambda: agreement.current,
            clock=clock,
            runtime=self.runtime,
            settings=RegisterSettings(round_seconds=0.5),
        )
        nursery.start_soon(registers.run)
        return agreement, registers

    async def tell_all(self, source):
        for agreement, _ in self.nodes:
            await agreement.adopt(source.encoded)


@contextlib.asynccontextmanager
async def world():
    async with trio.open_nursery() as nursery:
        made = World(nursery)
        _, registers = made.nodes[0]
        await registers.write_document(LAYOUT_DOCUMENT, encode_layout(LAYOUT))
        yield made
        nursery.cancel_scope.cancel()


async def test_a_change_is_chosen_then_durable_then_in_force(autojump_clock):
    async with world() as w:
        (one, registers), (two, other_table), (three, third_table) = w.nodes
        changed = await one.propose(registers, lambda layout: add_node(layout, FOURTH))
        assert (one.current, one.current.epoch) == (changed, 2)
        assert w.drives[0].layout.data == one.encoded == encode_layout(changed)
        assert two.current == LAYOUT
        assert await two.refresh(other_table) == changed  # two drives still serve epoch 1
        assert w.drives[1].layout.data == one.encoded
        with pytest.raises(QuorumError):  # and now only one does
            await third_table.read_document(LAYOUT_DOCUMENT)
        assert await three.adopt(one.encoded)
        assert await three.propose(third_table, lambda layout: add_node(layout, FIFTH))
        assert three.current.epoch == 3
        # Every node reports the same history.
        reported = [(change.epoch, change.text) for change in three.current.history]
        assert reported == [(2, "node 4 joined"), (3, "node 5 joined")]


async def test_two_changes_at_once_never_get_the_same_epoch(autojump_clock):
    async with world() as w:
        outcomes = []

        async def propose(agreement, registers, node):
            try:
                outcomes.append(await agreement.propose(registers, lambda x: add_node(x, node)))
            except (LayoutRacedError, UnavailableError) as error:
                outcomes.append(error)

        async with trio.open_nursery() as nursery:
            for (agreement, registers), node in zip(w.nodes[:2], (FOURTH, FIFTH), strict=True):
                nursery.start_soon(propose, agreement, registers, node)
        made = [o for o in outcomes if not isinstance(o, Exception)]
        # The loser tries again, and has a quorum if the winner's drive holds the new layout by then.
        assert [layout.epoch for layout in made] in ([2], [2, 3])
        assert len(made[-1].nodes) == len(LAYOUT.nodes) + len(made)
        winner = max((a for a, _ in w.nodes), key=lambda a: a.current.epoch)
        await w.tell_all(winner)
        assert {a.encoded for a, _ in w.nodes} == {encode_layout(made[-1])}


class Overtaken:
    """A register client on which a fifth node joins just before the first write, or just after it."""

    def __init__(self, made, *, is_before, loses_answer):
        self._world, self._is_before, self._loses_answer = made, is_before, loses_answer
        self._registers, self._is_first = made.nodes[0][1], True
        self.wall_ms, self.read_document = self._registers.wall_ms, self._registers.read_document

    async def write_document(self, name, data, *, expect):
        is_first, self._is_first = self._is_first, False
        if is_first and self._is_before:
            await self._overtake()
        try:
            await self._registers.write_document(name, data, expect=expect)
            if is_first:
                await self._overtake()
        finally:
            if is_first and self._loses_answer:
                raise OutcomeUnknownError("the answers were lost")

    async def _overtake(self):
        other, registers = self._world.nodes[1]
        await other.refresh(registers)
        await self._world.tell_all(other)
        await other.propose(registers, lambda layout: add_node(layout, FIFTH))
        await self._world.tell_all(other)


@pytest.mark.parametrize("loses_answer", [False, True])
@pytest.mark.parametrize(("is_before", "order"), [(True, [5, 4]), (False, [4, 5])])
async def test_a_change_that_races_with_another_is_applied_once(
    autojump_clock, is_before, order, loses_answer
):
    async with world() as w:
        agreement, registers = (
            w.nodes[0][0],
            Overtaken(w, is_before=is_before, loses_answer=loses_answer),
        )
        await agreement.propose(registers, lambda layout: add_node(layout, FOURTH))
        assert [one.text for one in agreement.current.history] == [
            f"node {n} joined" for n in order
        ]


class CutOff:
    """A register client whose drives fail between a write and its answers."""

    def __init__(self, made):
        self._drives, self._registers = made.drives, made.nodes[0][1]
        self.wall_ms, self.read_document = self._registers.wall_ms, self._registers.read_document

    async def write_document(self, name, data, *, expect):
        await self._registers.write_document(name, data, expect=expect)
        for drive in self._drives:
            drive.fail("a test")
        raise OutcomeUnknownError("the answers were lost")


async def test_a_change_that_may_be_chosen_is_not_reported_as_refused(autojump_clock):
    async with world() as w:
        with pytest.raises(OutcomeUnknownError):
            await w.nodes[0][0].propose(CutOff(w), lambda layout: add_node(layout, FOURTH))


async def test_a_refused_change_changes_nothing(autojump_clock):
    async with world() as w:
        agreement, registers = w.nodes[0]
        with pytest.raises(DriveInUseError):
            await agreement.propose(
                registers,
                lambda layout: begin_replacement(layout, PositionRef(0, 0), drive_ref(2, 0)),
            )
        assert (await agreement.refresh(registers), w.drives[0].layout.data) == (LAYOUT, b"")


async def test_a_layout_that_peers_announce_during_a_register_read_is_not_a_conflict(
    autojump_clock,
):
    """The answer was sent before the change: this does not mean that the register went back."""
    async with world() as w:
        (one, registers), (two, other_table), _ = w.nodes

        class Slow:
            async def read_document(self, name):
                found = await other_table.read_document(name)
                await one.propose(registers, lambda layout: add_node(layout, FOURTH))
                await two.adopt(one.encoded)
                return found

        assert (await two.refresh(Slow())).epoch == 2


async def test_a_layout_that_was_chosen_but_never_announced_is_found(autojump_clock):
    async with world() as w:
        _, registers = w.nodes[0]
        orphan = add_node(LAYOUT, FOURTH)  # its proposer died before it told anyone
        await registers.write_document(LAYOUT_DOCUMENT, encode_layout(orphan))
        agreement, other = w.nodes[1]
        with pytest.raises(
            UnavailableError
        ):  # it is found, and the other drives do not hold it yet
            await agreement.propose(other, lambda layout: add_node(layout, FIFTH))
        assert agreement.current == orphan
        await w.tell_all(agreement)
        changed = await agreement.propose(other, lambda layout: add_node(layout, FIFTH))
        assert [n.node for n in changed.nodes] == [1, 2, 3, 4, 5]


async def test_lower_epochs_are_ignored_and_two_layouts_of_one_epoch_are_refused(autojump_clock):
    async with world() as w:
        agreement, registers = w.nodes[0]
        await agreement.propose(registers, lambda layout: add_node(layout, FOURTH))
        assert not await agreement.adopt(encode_layout(LAYOUT))
        assert agreement.current.epoch == 2
        for bad in (
            add_node(LAYOUT, FIFTH),
            replace(agreement.current, cluster=ClusterId(b"x" * 16)),
        ):
            with pytest.raises(LayoutConflictError):
                await agreement.adopt(encode_layout(bad))
        with pytest.raises(LayoutError):
            await agreement.adopt(b"junk")
        assert agreement.current.epoch == 2


async def test_a_start_takes_the_newest_copy_of_the_drives_and_repairs_the_others(autojump_clock):
    async with world() as w:
        newer = encode_layout(add_node(LAYOUT, FOURTH))
        await w.drives[1].layout.keep(2, newer)
        await w.drives[0].layout.keep(1, b"damaged")
        w.drives[2].fail("gone")
        for drive in w.drives:
            drive.crash()
        assert [d.layout.epoch for d in w.drives] == [1, 2, 1]
        elsewhere = replace(
            LAYOUT,
            nodes=(NodeEntry(NodeId(9), "n9:1", supported_level=SUPPORTED_LEVEL), *LAYOUT.nodes),
        )
        agreement = LayoutAgreement(elsewhere, lambda: [d.layout for d in w.drives[:2]])
        # The initial layout does not count as a conflicting one.
        assert (await agreement.open()).epoch == 2
        assert [d.layout.data for d in w.drives] == [newer, newer, b""]
        assert [d.layout.epoch for d in w.drives] == [2, 2, 1]
        assert not await agreement.adopt(encode_layout(LAYOUT))


async def test_waiters_are_notified_when_the_layout_is_durable(autojump_clock):
    async with world() as w:
        seen = []
        agreement, _ = w.nodes[0]
        data = encode_layout(add_node(LAYOUT, FOURTH))

        async def wait():
            await agreement.wait_for(2, seconds=10)
            seen.append((agreement.current.epoch, w.drives[0].layout.data))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait)
            for _ in range(3):
                nursery.start_soon(agreement.adopt, data)
        assert seen == [(2, data)]


async def test_a_hung_drive_blocks_nothing_and_gets_the_layout_when_it_returns(autojump_clock):
    async with world() as w:
        agreement, _ = w.nodes[0]
        w.drives[0].faults.commit_seconds = 60
        assert await agreement.adopt(encode_layout(add_node(LAYOUT, FOURTH)))
        assert (agreement.current.epoch, w.drives[0].layout.epoch) == (2, 1)
        w.drives[0].crash()  # what was asked of it may be lost
        w.drives[0].faults.commit_seconds = 0.002
        await agreement.refresh_copies()
        assert w.drives[0].layout.epoch == 2
        assert w.drives[0].layout.data == agreement.encoded


async def test_a_newer_layout_on_its_way_to_a_drive_is_not_overtaken(autojump_clock):
    async with world() as w:
        shelf = w.drives[0].layout
        async with trio.open_nursery() as nursery:
            for epoch in (2, 4, 3):
                nursery.start_soon(shelf.keep, epoch, b"%d" % epoch)
        w.drives[0].crash()
        assert w.drives[0].layout.epoch in {2, 4}
        await w.drives[0].layout.keep(4, b"4")
        w.drives[0].crash()
        assert (w.drives[0].layout.epoch, w.drives[0].layout.data) == (4, b"4")


async def test_a_cancellation_leaves_no_drive_ahead_of_its_node(autojump_clock):
    """Otherwise the drives would refuse the node's requests, and the node would not fetch the newer layout."""
    async with world() as w:
        one, _ = w.nodes[0]
        changed = add_node(LAYOUT, FOURTH)
        w.drives[0].faults.commit_seconds = 0.4
        with trio.move_on_after(0.001):
            await one.adopt(encode_layout(changed))
        await trio.sleep(1)
        assert one.current == changed
        assert w.drives[0].layout.epoch == changed.epoch
