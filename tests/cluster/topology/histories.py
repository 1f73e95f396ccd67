"""Models one register during membership changes, with clients and drives at arbitrary epochs.

The model is simpler than the protocol, but has the same rules for epochs. Accepts arrive one by
one. A read asks a quorum of drives at its epoch, and must not miss a value that was chosen before
it began.
"""

import random

import attrs

from cluster.base.ids import DriveId
from cluster.layout.votes import voters_of
from cluster.topology.changes import positions as changes
from cluster.topology.changes.positions import Evidence, PositionRef, begin_replacement, position_at
from cluster.topology.changes.refusals import LayoutRefusedError, WrongStepError
from tests.support.topology.layouts import (
    activate,
    complete_data,
    designate,
    drive_ref,
    make_layout,
    with_system_apart,
)


@attrs.define
class Held:
    """What a drive holds durably."""

    epoch: int = 1
    value: int = 0  # serves as both ballot and content
    dead: bool = False


@attrs.define
class Write:
    """A proposal under way."""

    epoch: int
    value: int
    accepted: set[DriveId] = attrs.field(factory=set)


class StaleReadError(AssertionError):
    """A read missed a value that was chosen before it began."""


class History:
    """A random sequence of events, which its seed determines."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        k, m = self.rng.choice([(1, 1), (2, 1), (2, 2), (3, 2), (4, 2)])
        layout = with_system_apart(make_layout(k + m, 1, k, m))
        self.layouts = {1: layout}
        self.drives = {p.drive: Held() for p in layout.partitions[0].positions}
        self.synced = {}
        self.numbers = iter(range(100, 10_000))
        self.values = iter(range(1, 10_000))
        self.writes, self.chosen = [], 0
        self.reads = self.activations = 0

    @property
    def now(self):
        return self.layouts[max(self.layouts)]

    def run(self, steps=150):
        whats = [self.adopt] * 4 + [self.accept] * 5 + [self.sync] * 4
        whats += [self.begin_write] * 2 + [self.read] * 3 + [self.change] * 3
        for _ in range(steps):
            self.rng.choice(whats)()

    def at(self, epoch):
        """The drives that answer requests of that epoch."""
        return {d for d, held in self.drives.items() if held.epoch == epoch and not held.dead}

    def some_epoch(self):
        return self.rng.choice(sorted({held.epoch for held in self.drives.values()}))

    def adopt(self):
        drive = self.rng.choice(sorted(self.drives))
        held = self.drives[drive]
        held.epoch = self.rng.randint(held.epoch, self.now.epoch)

    def begin_write(self):
        epoch = self.some_epoch()
        roll = voters_of(self.layouts[epoch], 0)
        if roll.electorate.read.is_met(roll.bitmap(self.at(epoch))):
            self.writes.append(Write(epoch, next(self.values)))

    def accept(self):
        if not self.writes:
            return
        write = self.rng.choice(self.writes[-4:])
        layout = self.layouts[write.epoch]
        refs = {p.drive for p in layout.partitions[0].positions}
        able = sorted(refs & self.at(write.epoch) - write.accepted)
        if not able:
            return
        drive = self.rng.choice(able)
        if self.drives[drive].value > write.value:
            return
        self.drives[drive].value = write.value
        write.accepted.add(drive)
        roll = voters_of(layout, 0)
        if roll.electorate.have_accepted(roll.bitmap(write.accepted)):
            self.chosen = max(self.chosen, write.value)

    def read(self):
        epoch = self.some_epoch()
        answers = sorted(self.at(epoch))
        self.rng.shuffle(answers)
        roll = voters_of(self.layouts[epoch], 0)
        voters = roll.electorate.read
        asked = set()
        while answers and not voters.is_met(roll.bitmap(asked)):
            asked.add(answers.pop())
        if voters.is_met(roll.bitmap(asked)):
            self.reads += 1
            counted = [d for d in asked if roll.bitmap([d]) & voters.members]
            if max(self.drives[d].value for d in counted) < self.chosen:
                raise StaleReadError(epoch, self.now.epoch)

    def sync(self):
        """A rebuilding drive copies the present rows of another one."""
        learning = [p for p in self.now.partitions[0].positions if not p.voting]
        if not learning:
            return
        mine = self.rng.choice(learning)
        others = [
            p.drive for p in self.now.partitions[0].positions if p.drive != mine.drive and p.voting
        ]
        if mine.previous is not None:
            others.append(mine.previous.drive)
        source = self.rng.choice(others)
        held = self.drives[source]
        if not held.dead and held.epoch >= mine.since:
            self.drives[mine.drive].value = max(self.drives[mine.drive].value, held.value)
            self.synced.setdefault(mine.drive, set()).add(source)

    def change(self):
        layout = self.now
        place = PositionRef(0, self.rng.randrange(layout.n))
        present = layout.partitions[0].positions[place.position]
        evidence = Evidence(
            epochs={d: held.epoch for d, held in self.drives.items()},
            synced=self.synced,
            gone={d for d, held in self.drives.items() if held.dead},
        )
        new = drive_ref(present.node, next(self.numbers))

        def replace():
            changed = begin_replacement(layout, place, new, accept_data_loss=True)
            if self.rng.random() < 0.5:  # otherwise it was only unreachable, and keeps running
                self.drives[present.drive].dead = True
            return changed

        what = self.rng.choice(
            [
                replace,
                lambda: plan_replacement(layout, place, new),
                lambda: replace_as_planned(layout, place),
                lambda: activate(layout, place, evidence),
                lambda: activate(layout, place, evidence),
                lambda: complete_data(layout, place),
            ]
        )
        try:
            changed = what()
        except LayoutRefusedError:
            return
        self.activations += (
            not present.voting and changed.partitions[0].positions[place.position].voting
        )
        self.layouts[changed.epoch] = changed
        for one in changed.all_drives():  # a new drive begins with the layout that names it
            if one not in changed.system:
                self.drives.setdefault(one.drive, Held(epoch=changed.epoch))


def plan_replacement(layout, place, new):
    """Designates the replacement of a working drive, if its partition is at rest and can do without it."""
    positions = layout.partition(place.partition).positions
    is_at_rest = all(position.is_settled for position in positions)
    is_needed = (
        len(positions) <= changes.Quorum(len(positions)).accept
    )  # a mutant replaces this quorum
    if not is_at_rest or is_needed or position_at(layout, place).learner is not None:
        raise WrongStepError("the drive stays")
    return designate(layout, place, new)


def replace_as_planned(layout, place):
    """Replaces a drive that keeps running by its designated replacement, once the other drives are complete."""
    old = position_at(layout, place)
    others = [
        position for position in layout.partition(place.partition).positions if position is not old
    ]
    if old.learner is None or not all(other.voting and other.data_complete for other in others):
        raise WrongStepError("the drive stays")
    return begin_replacement(layout, place, old.learner)


def stale(seeds):
    """Finds the first seed whose history has a stale read."""
    for seed in seeds:
        try:
            History(seed).run()
        except StaleReadError:
            return seed
    return None
