"""Simulates many boots of a mirror with any of its disks and their old copies, and with forced recoveries (I42)."""

from copy import deepcopy
from random import Random

import attrs
import pytest

from cluster.drives.drive import CommitWatermark
from cluster.layout.document import Layout
from cluster.standing.rule import NO_TESTIMONY, DriveHistory, choose_layout
from cluster.standing.witnesses import Witnesses
from cluster.topology.changes.forced_recovery import Survivors, plan_recovery
from tests.support.topology.layouts import make_layout

MIRROR = make_layout(1, 2, 1, 1)
DRIVES = [ref.drive for ref in MIRROR.all_drives()]


@attrs.define(eq=False)
class Disk:
    drive: bytes
    layout: Layout = MIRROR
    note: object = NO_TESTIMONY
    state: object = None  # the ledger of a state directory on this disk
    commits: list = attrs.Factory(list)
    writes: set = attrs.Factory(set)

    @property
    def history(self):
        return DriveHistory(find_rollback=lambda mark: "" if mark in self.commits else "lost")


class Machine:
    """Its state directory is on the `system` disk, on the `first` disk that is mounted, or is `lost` at each boot."""

    def __init__(self, empty, place, seed):
        self.empty = empty
        self.place = place
        self.rng = Random(seed)
        self.system = Disk(b"")
        self.disks = [Disk(drive) for drive in DRIVES]
        self.acknowledged = set()
        self.boots = 0

    def boot(self, disks, *, may_recover=False):
        """Returns "rivals", "waits" or "serves". A store that serves takes a write."""
        self.boots += 1
        home = {"system": self.system, "first": disks[0], "lost": Disk(b"")}[self.place]
        witnesses = Witnesses(self.empty, print, self.rng)
        witnesses.ledger = home.state or witnesses.ledger
        for disk in disks:
            witnesses.hear(disk.drive, disk.note)
            witnesses.hear_layout(disk.drive, disk.layout)
        verdicts = {disk: witnesses.judge(disk.drive, disk.history) for disk in disks}
        if any(verdict and verdict.is_rival for verdict in verdicts.values()):
            return "rivals"
        believed = [disk for disk in disks if verdicts[disk] is None]
        others = [disk for disk in disks if disk not in believed]
        layout = choose_layout([disk.layout for disk in believed], [disk.layout for disk in others])
        witnesses.provisional = None if believed else layout
        witnesses.follow(layout, DRIVES)
        is_serving = {disk.drive for disk in believed} == set(DRIVES) - layout.given_up
        if may_recover and not is_serving and len(disks) == 1:
            layout = self._recover(layout, disks[0], is_warned=not believed)
            witnesses.follow(layout, DRIVES)
            assert witnesses.judge(disks[0].drive) is None
            believed, is_serving = disks, True
        witnesses.is_recording = is_serving
        witnesses.believe([disk.drive for disk in believed])
        if is_serving:
            self._write(believed, witnesses)
        for disk in disks:
            disk.layout = max(disk.layout, layout, key=lambda copy: copy.epoch)
            if disk in believed or witnesses.judge(disk.drive):
                disk.note = witnesses.write_for(disk.drive)
        home.state = witnesses.ledger
        return "serves" if is_serving else "waits"

    def _recover(self, layout, disk, *, is_warned):
        if is_warned:  # that the disk lacks later changes
            self.acknowledged &= disk.writes
        drives = frozenset({disk.drive})
        survivors = Survivors(
            nodes=frozenset(layout.members),
            drives=drives,
            rolled_back=drives if is_warned else frozenset(),
        )
        now_ms = self.rng.randrange(10**12, 2 * 10**12)  # the clock shows anything
        return plan_recovery(layout, survivors, now_ms, now_ms).layout

    def _write(self, believed, witnesses):
        self.served = set().union(*(disk.writes for disk in believed))
        self.acknowledged.add(self.boots)
        for disk in believed:
            disk.writes.add(self.boots)
            disk.commits.append(CommitWatermark(self.boots, self.boots))
            witnesses.set_watermark(disk.drive, disk.commits[-1])

    def find_lost(self):
        """Returns the acknowledged writes that the last boot has served without."""
        return self.acknowledged - self.served - {self.boots}


@pytest.mark.parametrize("place", ["system", "first", "lost"])
def test_an_old_copy_never_serves_beside_a_witness_and_never_condemns_the_real_disk(
    tmp_path, place
):
    for seed in range(40):
        machine = Machine(tmp_path, place, seed)
        rng = machine.rng
        copies = [[], []]
        for _ in range(12):
            for old, disk in zip(copies, machine.disks, strict=True):
                old.append(deepcopy(disk))
            assert machine.boot(machine.disks) == "serves", seed
            assert not machine.find_lost(), seed
            for _ in range(rng.randrange(4)):
                choices = (
                    [disk, None, rng.choice(old)]
                    for disk, old in zip(machine.disks, copies, strict=True)
                )
                disks = list(filter(None, map(rng.choice, choices)))
                has_witness = (
                    place == "system" or len(disks) == 1 or set(disks) & set(machine.disks)
                )
                if disks and disks != machine.disks and has_witness:
                    assert machine.boot(disks) == "waits", seed


@pytest.mark.parametrize("place", ["system", "first", "lost"])
def test_both_disks_never_serve_without_writes_that_the_operator_has_not_given_up(tmp_path, place):
    outcomes = set()
    for seed in range(150):
        machine = Machine(tmp_path, place, seed)
        rng = machine.rng
        machine.boot(machine.disks)
        for _ in range(6):
            machine.boot([rng.choice(machine.disks)], may_recover=rng.random() < 0.5)
            if rng.random() < 0.5:
                outcome = machine.boot(machine.disks)
                outcomes.add(outcome)
                assert outcome != "serves" or not machine.find_lost(), seed
    # A state directory that sees every boot leaves no room for two histories.
    assert outcomes == ({"serves"} if place == "system" else {"serves", "rivals"})
