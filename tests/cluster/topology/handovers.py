"""Models write-once registers on a partition whose positions are handed over and rebuilt in any order.

The acceptors, their holdings, the quorums and the steps of the layout are the real ones. Proposers have any epoch and
any ballot, and drives adopt layouts late and skip some. A register must never show two values, or lose its value.
"""

import random
from functools import partial

import attrs
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.errors import ConfigError
from cluster.base.ids import UploadId
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.partitions import KeySpace
from cluster.layout.votes import voters_of
from cluster.register import proposer
from cluster.register.acceptor import Acceptor, Control, GivePromise, WriteRow
from cluster.register.age_rule import Limits
from cluster.register.anti_entropy import Install
from cluster.register.holdings import DriveRole, Holdings
from cluster.register.keys import object_row
from cluster.register.messages import Accept, Accepted, Prepare, Query
from cluster.register.records import BOTTOM, KeyState, Upload
from cluster.topology.changes import handover, positions
from cluster.topology.changes.positions import Evidence, PositionRef, change_positions
from tests.support.topology.layouts import drive_ref, make_layout, with_system_apart

ROW = object_row(b"b" * 16, b"key")


class DisagreementError(AssertionError):
    """A register was seen with a second value, or without the one that it had."""


class Drive:
    """An acceptor with one row, whose every change is durable at once."""

    def __init__(self, drive_id):
        self.id, self.held, self.is_dead = drive_id, BOTTOM, False
        limits = Limits(ceiling_lease_ms=0)
        self.acceptor = Acceptor(Control(epoch=0), position=0, limits=limits)
        self.acceptor.holdings = Holdings(drive_id, ())

    @property
    def epoch(self):
        return self.acceptor.control.epoch

    def adopt(self, layout):
        """Stores a layout, and at once deletes the row of a partition that has left."""
        if layout.epoch > self.epoch and not self.is_dead:
            holdings = self.acceptor.holdings.under(self.id, layout)
            self.acceptor.raise_floor(holdings.inherited_floor)
            if 0 in holdings.stale:
                self.held = BOTTOM
            self.acceptor.holdings = holdings.after_cleanup(holdings, holdings.stale)
            self.acceptor.control.epoch = layout.epoch

    def prepare(self, ballot, epoch):
        message = Prepare(
            row=ROW, ballot=ballot, epoch=epoch, bucket_epoch=0, key_space=KeySpace.OBJECTS
        )
        decision = self.acceptor.prepare(message, self.held)
        return decision.reply.register if isinstance(decision, GivePromise) else None

    def query(self, epoch):
        refusal = self.acceptor.check_request(
            Query(row=ROW, epoch=epoch, bucket_epoch=0, key_space=KeySpace.OBJECTS)
        )
        return None if refusal else self.acceptor.show(self.held)

    def accept(self, message):
        """Returns whether the drive gives its vote."""
        decision = self.acceptor.accept(message, self.held, ())
        if isinstance(decision, WriteRow):
            self.held = decision.register
        place = self.acceptor.holdings.find(ROW)
        return isinstance(decision, WriteRow | Accepted) and place.role is not DriveRole.REBUILDING

    def copy(self, source):
        """Copies the row and the ceiling of a drive with the same epoch, and returns whether that drive has them."""
        place, held = source.acceptor.holdings.find(ROW), source.held
        if source.is_dead or source.epoch != self.epoch or place is None or place.is_copying:
            return False
        self.acceptor.raise_floor(source.acceptor.fenced)
        message = Install(
            row=ROW, ballot=held.ballot, epoch=self.epoch, version=0, state=held.state, chosen=False,
            key_space=KeySpace.OBJECTS
        )  # fmt: skip
        decision = self.acceptor.install(message, self.held, (), changed=False)
        if isinstance(decision, WriteRow):
            self.held = decision.register
        return True


@attrs.define
class Proposal:
    """An ACCEPT, and the drives that have voted for it."""

    message: Accept
    votes: set = attrs.field(factory=set)


class Partition:
    """The drives and layouts of one partition, and the events that can happen to them. Drives are given by number."""

    def __init__(self, k, m, spares=2):
        layout = replace(
            with_system_apart(make_layout(k + m, 1, k, m)), feature_level=SUPPORTED_LEVEL
        )
        self.layouts = {layout.epoch: layout}
        self.refs = [one.ref for one in layout.partitions[0].positions]
        self.refs += [drive_ref(self.refs[0].node, 100 + number) for number in range(spares)]
        self.drives = [Drive(ref.drive) for ref in self.refs]
        self.by_id = {drive.id: drive for drive in self.drives}
        self.synced = {}  # by new drive, and the epoch in which it began to copy
        self.value = None
        self.adopt(*range(len(self.drives)))

    @property
    def layout(self):
        return self.layouts[max(self.layouts)]

    @property
    def positions(self):
        return self.layout.partitions[0].positions

    def adopt(self, *numbers):
        for number in numbers:
            self.drives[number].adopt(self.layout)

    def _see(self, state):
        if self.value not in (None, state):
            raise DisagreementError(f"{self.value} was chosen, and now {state} is seen")
        self.value = state if state.uploads else None

    def _gather(self, epoch, numbers, ask):
        """Returns the newest state and whether it is chosen, or None without a read quorum."""
        voters, found = voters_of(self.layouts[epoch], 0), {}
        for number in numbers:
            drive = self.drives[number]
            is_reader = voters.bitmap([drive.id]) & voters.electorate.read.members
            if is_reader and not drive.is_dead and (register := ask(drive)) is not None:
                found[voters.refs.index(self.refs[number])] = register
        if voters.electorate.read.is_met(sum(1 << at for at in found)):
            return proposer.newest_register(found, voters.electorate)
        return None

    def read(self, epoch, numbers):
        found = self._gather(epoch, numbers, lambda drive: drive.query(epoch))
        if found is not None and found[1]:
            self._see(found[0].state)

    def propose(self, epoch, time_ms, numbers):
        """Prepares a ballot, and returns the proposal of the newest value or else of a new one, or None."""
        ballot = Ballot(time_ms, 0, 1)
        found = self._gather(epoch, numbers, lambda drive: drive.prepare(ballot, epoch))
        if found is None:
            return None
        upload = Upload(UploadId(time_ms.to_bytes(16, "big")), BALLOT_ZERO, b"", 0)
        state = found[0].state if found[0].state.uploads else KeyState(uploads=(upload,))
        return Proposal(
            Accept(
                row=ROW, ballot=ballot, epoch=epoch, bucket_epoch=0, base=found[0].ballot, state=state,
                bodies={}, key_space=KeySpace.OBJECTS,
            )
        )  # fmt: skip

    def accept(self, proposal, numbers):
        voters = voters_of(self.layouts[proposal.message.epoch], 0)
        for drive in (self.drives[number] for number in numbers):
            if voters.bitmap([drive.id]) and not drive.is_dead and drive.accept(proposal.message):
                proposal.votes.add(drive.id)
        if voters.electorate.have_accepted(voters.bitmap(proposal.votes)):
            self._see(proposal.message.state)

    # -- steps of the layout, which return whether they were allowed

    def _step(self, position, step):
        try:
            changed = change_positions(self.layout, {PositionRef(0, position): step})
        except ConfigError:
            return False
        self.layouts[changed.epoch] = changed
        return True

    def begin(self, position, new):
        ref = self.refs[new]
        return (
            not self.positions[position].handover
            and self._step(position, lambda *_: replace(self.positions[position], learner=ref))
            and self._step(position, handover.begun)
        )

    def cancel(self, position):
        return self._step(position, handover.cancelled)

    def rebuild(self, position, new):
        step = partial(positions.replacing, new=self.refs[new], accept_data_loss=True, force=True)
        return self._step(position, step)

    def _copier(self, position):
        """Returns the drive that copies rows at a position, and since when."""
        one = self.positions[position]
        if one.handover == "copying":
            return one.learner.drive, one.handover_since
        return one.drive, one.since

    def copy(self, position, sources):
        """Lets the new drive of a position adopt the layout, and copy from those of these drives that hold it."""
        key, one = self._copier(position), self.positions[position]
        drive = self.by_id[key[0]]
        if (one.handover == "copying" or not one.voting) and not drive.is_dead:
            drive.adopt(self.layout)
            for source in (self.drives[number] for number in sources):
                if (not one.voting or source.id == one.drive) and drive.copy(source):
                    self.synced.setdefault(key, set()).add(source.id)

    def switch(self, position):
        key = self._copier(position)
        step = partial(handover.switched, since=key[1], synced=self.synced.get(key, ()))
        return self._step(position, step)

    @property
    def _gone(self):
        return {drive.id for drive in self.drives if drive.is_dead}

    def finish(self, position, numbers):
        epoch, asked = self.layout.epoch, (self.drives[number] for number in numbers)
        floors = {d.id: d.acceptor.fenced.hlc for d in asked if d.epoch == epoch and not d.is_dead}
        step = partial(handover.finished, epoch=epoch, floors=floors, gone=self._gone)
        return self._step(position, step)

    def activate(self, position):
        key = self._copier(position)
        evidence = Evidence(
            epochs={drive.id: drive.epoch for drive in self.drives},
            synced={key[0]: self.synced.get(key, ())},
            gone=self._gone,
        )
        return self._step(position, partial(positions.activated, evidence=evidence))

    def complete(self, position):
        drive = self.by_id[self.positions[position].drive]
        drive.adopt(self.layout)
        return not drive.is_dead and self._step(position, positions.completed)


class History:
    """Random events on a partition.

    Most proposals reach few drives, because few conflicts are possible once a value is chosen.
    """

    def __init__(self, seed):
        self.rng = rng = random.Random(seed)
        self.partition = Partition(*rng.choice([(1, 0), (1, 1), (2, 1), (2, 2), (2, 2), (4, 2)]))
        self.numbers = range(len(self.partition.drives))
        self.times = rng.sample(range(1, 1000), 60)
        self.proposals, self.finished = [], 0

    def run(self):
        events = [self.adopt, self.change]
        first_write = self.rng.randrange(25)
        for step in range(len(self.times)):
            if step == first_write:
                events += [self.propose, self.propose, self.accept]
            self.rng.choice(events)()
            self.partition.read(self._some_epoch(), self._some(0.8))
        return self

    def _some(self, share):
        return [number for number in self.numbers if self.rng.random() < share]

    def _some_epoch(self):
        return self.rng.choice(self.partition.drives).epoch

    def adopt(self):
        self.partition.adopt(*self._some(self.rng.choice([0.4, 0.9])))

    def propose(self):
        proposal = self.partition.propose(self._some_epoch(), self.times.pop(), self._some(0.6))
        if proposal is not None:
            self.proposals.append(proposal)
            self.partition.accept(proposal, self._some(self.rng.choice([0.2, 0.4, 0.7])))

    def accept(self):
        if self.proposals:
            self.partition.accept(self.rng.choice(self.proposals[-3:]), self._some(0.4))

    def change(self):
        """Takes the next step of a change, or begins or cancels one."""
        rng, partition = self.rng, self.partition
        changing = [at for at, one in enumerate(partition.positions) if not one.is_settled]
        at, chance = rng.choice(changing or range(len(partition.positions))), rng.random()
        one = partition.positions[at]
        if chance < 0.1:
            at = rng.choice([at, rng.randrange(len(partition.positions))])
            old = partition.by_id[partition.positions[at].drive]
            if partition.rebuild(at, rng.choice(self.numbers)) and rng.random() < 0.5:
                old.is_dead = True
        elif chance < 0.15:
            partition.cancel(at)
        elif one.is_settled:
            held = {position.drive for position in partition.positions}
            partition.begin(
                at, rng.choice([n for n in self.numbers if partition.drives[n].id not in held])
            )
        elif one.handover == "switched":
            self.finished += partition.finish(at, self._some(0.8))
        elif one.handover or not one.voting:
            if not (partition.switch if one.handover else partition.activate)(at):
                partition.copy(at, self._some(0.8))
        else:
            partition.complete(at)


def find_disagreement(seeds):
    """Returns the first seed in whose history a register has two values, or None."""
    for seed in seeds:
        try:
            History(seed).run()
        except DisagreementError:
            return seed
    return None
