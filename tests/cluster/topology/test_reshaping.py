"""No state in the middle of a change of shape survives fewer failures than both the state before and the one after.

A random operator works on a layout alone, which the rebalancer's pure functions change in a random order. That covers
far more shapes than the world `reshaping` of the simulator, which also checks the numbers against the stored shards.
"""

from contextlib import suppress
from random import Random

import pytest
from msgspec.structs import replace

from cluster.admin.code_plan import plan_code
from cluster.base.errors import ConfigError
from cluster.drives.drive import DriveState, DriveStatus
from cluster.erasure.profile import Profile
from cluster.healing.rebalance.inventory import Inventory
from cluster.healing.rebalance.next_steps import find_movable, plan_endings, plan_system_change
from cluster.healing.rebalance.removal import find_shortage
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import DriveEntry, NodeEntry
from cluster.layout.partitions import Code, Position
from cluster.topology.changes import code, resize
from cluster.topology.changes.drive_list import list_drives, set_drive_state, usable_drives
from cluster.topology.changes.handover import begun, switched
from cluster.topology.changes.members import add_node
from cluster.topology.changes.positions import change_positions, list_moving, position_at
from cluster.topology.changes.system_set import begin_system_change, list_system_drives
from cluster.topology.formation import first_layout
from cluster.topology.outcome import expect_layout, plan_final_assignment
from cluster.topology.planner import assignment
from cluster.topology.planning import plan_assignment, with_more_positions, with_plan
from cluster.topology.safe_steps import SafeSteps
from cluster.topology.system_size import find_system_size, is_system_set_leaving
from cluster.topology.tolerance import tolerates
from tests.support.topology.layouts import CLUSTER

CODES = [Code(*pair) for pair in ((1, 1), (2, 1), (2, 2), (3, 1), (3, 2), (4, 2), (3, 3), (5, 3))]


class Store:
    """A layout whose drives always work. `seen` collects the tolerance of each state."""

    def __init__(self, rng):
        self.rng, self.seen, self._planned_for = rng, [], None
        self._zones = rng.choice([[""], [""], "ab", "abc", "abc", "abcd"])
        first, node = rng.choice(CODES), self._make_node()
        drives = [self._make_drive(node.node) for _ in range(first.n)]
        layout = first_layout(CLUSTER, {node: [d.drive for d in drives]}, Profile(first.k, first.m))
        self.layout = list_system_drives(list_drives(layout, drives))

    def _make_node(self):
        name, zone = self.rng.randbytes(3).hex(), self.rng.choice(self._zones)
        return NodeEntry(int(name, 16), name, zone=zone, supported_level=SUPPORTED_LEVEL)

    def _make_drive(self, node):
        return DriveEntry(self.rng.randbytes(16), node, self.rng.choice([2, 2, 3, 8]) << 40)

    def adopt(self, layout):
        self.layout = layout
        self.seen.append(tolerates(layout))

    def _take_inventory(self):
        refs = self.layout.named_drives
        statuses = {d: replace(DriveStatus.missing(d, ""), state=DriveState.ACTIVE) for d in refs}
        return Inventory(self.layout, list(refs.values()), statuses, {})

    def _sample(self, most):
        usable = usable_drives(self.layout)
        return self.rng.sample(usable, min(len(usable), self.rng.randint(1, most)))

    def _retire(self, entries):
        drives = [entry.drive for entry in entries]
        if find_shortage(self._take_inventory(), drives) is None:
            self.adopt(set_drive_state(self.layout, drives, "retiring"))

    # -- the operator

    def add_machine(self):
        node = self._make_node()
        drives = [self._make_drive(node.node) for _ in range(self.rng.randint(1, 3))]
        self.adopt(list_drives(add_node(self.layout, node), drives))

    def renew_drives(self):
        old = self._sample(8)
        self.adopt(list_drives(self.layout, [self._make_drive(entry.node) for entry in old]))
        self._retire(old)

    def retire_drives(self):
        self._retire(self._sample(3))

    def retire_machine(self):
        (one,) = self._sample(1)
        self._retire([entry for entry in usable_drives(self.layout) if entry.node == one.node])

    def cancel(self):
        self.adopt(set_drive_state(self.layout, [r.drive for r in self.layout.holders], "active"))

    def recode(self):
        target = self.rng.choice(CODES)
        plan_code(self._take_inventory(), target, force=False)
        self.adopt(code.begin_code_change(self.layout, target))

    # -- the rebalancer

    def step(self):
        """Makes one change, and returns whether there was any to make."""
        layout = self.layout
        states = dict.fromkeys(layout.entries, DriveState.ACTIVE)
        others = [self._begin_moves, self._continue_moves, self._change_code, self._move_system_set]
        for act in self._cancel_moves, self._plan, *self.rng.sample(others, len(others)):
            with suppress(ConfigError):
                if changed := act(layout, states):
                    self.adopt(changed)
                    return True
        return False

    def _cancel_moves(self, layout, states):
        return change_positions(layout, plan_endings(layout, states, ()))

    def _plan(self, layout, _):
        widths = [len(partition.positions) for partition in layout.partitions]
        situation = layout.drives, layout.code_change, layout.has_moves, widths
        if situation == self._planned_for:
            return None
        self._planned_for = situation
        return with_plan(layout, plan_assignment(layout))

    def _begin_moves(self, layout, states):
        movable = list(find_movable(layout, states))
        return change_positions(
            layout, dict.fromkeys(self.rng.sample(movable, len(movable)), begun)
        )

    def _continue_moves(self, layout, _):
        def advance(now, target):
            position = position_at(now, target)
            if position.handover == "copying":
                return switched(now, target, position.handover_since, [position.drive])
            return Position(position.drive, position.node, learner=position.learner)

        moving = [target for target, position in list_moving(layout) if position.handover]
        some = moving[:1] + [target for target in moving if self.rng.random() < 0.8]
        return change_positions(layout, dict.fromkeys(some, advance))

    def _move_system_set(self, layout, states):
        if layout.system_next:
            return replace(layout, system=layout.system_next, system_next=(), system_since=0)
        if change := plan_system_change(layout, states, ()):
            return change(layout)
        return (size := find_system_size(layout)) and begin_system_change(layout, size)

    def _change_code(self, layout, _):
        change, partitions = layout.code_change, layout.partitions
        if change is None:
            return None
        n = change.target.n
        resized = [resize.ended(one, one.resize.new) for one in partitions if one.resize]
        if change.step == "narrowing" and not resized:
            wide = (one for one in partitions if one.is_settled and len(one.positions) > n)
            resized = [resize.narrowed(one, n, layout.epoch) for one in wide]
        if resized:
            return replace(layout, partitions=layout.partitions_with(*resized))
        if change.step == "narrowing":
            return code.end_narrowing(layout)
        if change.step == "widening":
            return self._widen(layout, n)
        return code.follow_reports(layout, dict.fromkeys(layout.entries, True))

    def _widen(self, layout, n):
        if all(len(partition.positions) >= n for partition in layout.partitions):
            return (
                None
                if SafeSteps(layout).must_move_before_recoding()
                else code.begin_recoding(layout)
            )
        plan = plan_assignment(layout)
        if len(plan.partitions) > len(layout.partitions):
            return with_plan(layout, plan)
        return with_more_positions(layout, plan, lambda _: True)


COMMANDS = ("add_machine", "renew_drives", "retire_drives", "retire_machine", "cancel", "recode", "recode")  # fmt: skip


def run_episode(store, commands):
    before, goals, store.seen = tolerates(store.layout), [], []
    for command in commands:
        with suppress(ConfigError):
            getattr(store, command)()
        goals.append(tolerates(expect_layout(store.layout, plan_final_assignment(store.layout))))
        for _ in range(store.rng.choice([0, 2, 5, 12])):
            store.step()
    assert not all(store.step() for _ in range(500)), "it does not come to rest"
    layout, after = store.layout, tolerates(store.layout)
    assert not any((layout.has_moves, layout.code_change, is_system_set_leaving(layout)))
    for seen in store.seen:
        assert not seen.falls_below(before, after, *goals), (commands, before, seen, after)
    for unit in "drives", "nodes", "zones":
        # Without --force, a store goes on surviving one loss of each kind, and a plan that promises it is right.
        promised = max(getattr(before, unit), getattr(goals[-1], unit))
        assert getattr(after, unit) >= min(promised, 1), (commands, before, goals[-1], after)


def run_seed(seed):
    rng = Random(seed)
    store = Store(rng)
    run_episode(store, ["add_machine"] * rng.randint(1, 5))
    for _ in range(4):
        run_episode(store, rng.choices(COMMANDS, k=rng.randint(1, 3)))


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(4), pytest.param(range(4, 400), marks=pytest.mark.long)])
def test_no_step_lowers_the_tolerance(monkeypatch, seeds):
    monkeypatch.setattr(assignment, "POSITIONS_PER_DISK", 2)
    for seed in seeds:
        print("seed", seed)
        run_seed(seed)
