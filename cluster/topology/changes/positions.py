"""Layout changes that give a position to another drive.

This is the way to replace a dead drive. The position of a working drive moves by a handover instead.

A drive that takes over a position goes through three layouts:

    replacing or switch_move   it does not vote, and copies rows
    activated                  it votes
    completed                  it has all shards, and the previous drive is dropped from the layout

`activated` checks three conditions, which together are called the activation rule:

1. The drive has copied the rows of Qr other drives, after they adopted the epoch in which it got the position.
2. Qw of the drives that voted before that epoch have adopted it. Otherwise a partitioned coordinator could still read
   Qr of them in the old epoch, and miss a value that was chosen with the new drive's vote.
3. The drive has copied the ceilings of Qw of those drives. Its predecessor's promises are lost, and a proposal that
   relies on them could otherwise outrank a value that the new drive helps to choose.

Conditions 2 and 3 only count drives that were *voting* at the time. A coordinator in an old epoch needs no reply from a
rebuilding drive, so the epoch of such a drive proves nothing.

After a forced recovery, the rule of cluster.topology.changes.refilling applies instead.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial

import msgspec
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId, NodeId, PartitionId
from cluster.layout.document import Layout
from cluster.layout.names import name_of
from cluster.layout.partitions import DriveRef, Partition, Position
from cluster.layout.quorum import Quorum
from cluster.layout.validation import LayoutError, check_layout
from cluster.topology.changes.refilling import require_refilled
from cluster.topology.changes.refusals import (
    STALL_REMEDY,
    ChangeInFlightError,
    DataLossError,
    DriveInUseError,
    LayoutRefusedError,
    NotAdoptedError,
    NotInLayoutError,
    NotSyncedError,
    TooFewRemainError,
    TooManyPositionsError,
    WrongStepError,
)


class PositionRef(msgspec.Struct, frozen=True):
    """A reference to one position of a partition."""

    partition: PartitionId
    position: int

    def __str__(self) -> str:
        return f"position {self.position} of partition {self.partition}"


# Returns what a position becomes in the next epoch, or raises LayoutRefusedError.
type PositionStep = Callable[[Layout, PositionRef], Position]


class Evidence(msgspec.Struct, frozen=True, kw_only=True):
    """The state that drives have reported, which proves that a step is safe."""

    # The layout epoch that each drive holds durably.
    epochs: Mapping[DriveId, int] = msgspec.field(default_factory=dict)
    # For each new drive, the drives whose rows it has fully copied after they adopted the epoch in which it joined.
    synced: Mapping[DriveId, Collection[DriveId]] = msgspec.field(default_factory=dict)
    # Drives that will never respond again, because their nodes have removed them.
    gone: Collection[DriveId] = ()
    # The bound on its promises that each drive has reported in the epoch that `epochs` has for it.
    floors: Mapping[DriveId, int] = msgspec.field(default_factory=dict)

    def holds(self, drive: DriveId, epoch: int) -> bool:
        """Returns whether the drive can no longer vote in any epoch before `epoch`."""
        return self.epochs.get(drive, 0) >= epoch or drive in self.gone


# -- replacing a dead drive


def begin_replacement(
    layout: Layout,
    target: PositionRef,
    new: DriveRef,
    *,
    accept_data_loss: bool = False,
    force: bool = False,
) -> Layout:
    """Begins to replace a dead drive at one position. See `replacing`."""
    step = partial(replacing, new=new, accept_data_loss=accept_data_loss, force=force)
    return change_positions(layout, {target: step})


def replacing(
    layout: Layout,
    target: PositionRef,
    new: DriveRef,
    *,
    accept_data_loss: bool = False,
    force: bool = False,
) -> Position:
    """Gives the position of a dead drive, which may itself have been rebuilding, to a new drive that rebuilds.

    This needs Qr other voting drives to copy rows from, or Qw if the partition holds the system registers. Several
    positions may rebuild at once.

    If the system registers, a handover or a resize are in the way, the new drive is only designated as the replacement,
    and takes over afterwards.
    """
    _check_replacement(layout, target, new, accept_data_loss=accept_data_loss, force=force)
    old = position_at(layout, target)
    if old.handover == "copying":
        return replace(old, learner=new, handover="", handover_since=0)
    has_joint_quorum = layout.partition(target.partition).has_joint_quorum
    if has_joint_quorum or holds_system_registers(layout, target):
        return replace(old, learner=new)
    return rebuilding_position(layout, old, new)


def find_fallback(position: Position) -> DriveRef | None:
    """Returns the drive that still has the shards of an incomplete position, and would delete them in its rebuild.

    If the position's drive dies, that one should get it back. It copies the rows again, but keeps its shards (I32).
    """
    return None if position.handover or position.recovery else position.previous


def _check_replacement(
    layout: Layout, target: PositionRef, new: DriveRef, *, accept_data_loss: bool, force: bool
) -> None:
    """Raises LayoutRefusedError unless the drive `new` can take over a position whose drive is dead.

    The new drive must have no other part in the partition, and enough voters must remain for it to copy the rows.
    `force` allows more than m positions on one machine, and `accept_data_loss` fewer than k complete ones.
    """
    others = _others(layout, target)
    old = position_at(layout, target)
    if new != find_fallback(old):
        refuse_member(layout, target, new)
    elif not old.voting:
        _require_other_voters(layout, target)
    _require_spread(layout, target, new, force=force)
    if old.recovery:
        return  # the loss of this position was accepted with the forced recovery
    if layout.partition(target.partition).is_recovering:
        raise ChangeInFlightError(
            "the store still has reduced quorums after a forced recovery: first replace the drives that "
            "were lost then, and wait until the new ones vote. If it has lost its quorum again, the last "
            "resort is `storectl cluster recover`"
        )
    # The layout is stored in the system set, so activating the new drive needs that set's accept quorum.
    quorum = _quorum_of(layout, target)
    is_system = target.partition == layout.system_set
    needed = quorum.accept if is_system else quorum.read
    instead = (
        "wait until a rebuilding drive votes, or put another drive back first. If they are lost for good, the "
        "last resort is `storectl cluster recover`"
    )
    require_voters(sum(other.voting for other in others), needed, instead)
    if not accept_data_loss:
        _require_shards(layout, target)


def _require_other_voters(layout: Layout, target: PositionRef) -> None:
    """Raises TooFewRemainError unless the partition's rebuilds can pass the activation rule without previous drives.

    A previous drive that takes back a position without a vote deletes its rows, and so ceases to be a source.
    """
    positions = layout.partition(target.partition).positions
    first_loss = min(position.vote_since for position in positions if not position.voting)
    voters = sum(position.voting and position.vote_since < first_loss for position in positions)
    require_voters(voters, _quorum_of(layout, target).accept, "use an empty drive")


def _require_shards(layout: Layout, target: PositionRef) -> None:
    """Raises DataLossError if some bodies could not be decoded without this position."""
    partition = layout.partition(target.partition)
    for code in layout.stored_codes(partition):
        complete = sum(
            position.data_complete or position.was_handed_over
            for number, position in enumerate(partition.positions[: code.n])
            if number != target.position
        )
        if complete < code.k:
            raise DataLossError(
                f"some objects would have {complete} complete drives, and their code needs {code.k}: data "
                "would be lost. Put drives back, wait for rebuilding ones, or accept the loss explicitly"
            )


def rebuilding_position(layout: Layout, old: Position, new: DriveRef) -> Position:
    """Returns a position as it is in the next epoch, in which `new` holds it without a vote or any data."""
    epoch = layout.epoch + 1
    if old.recovery:
        return Position(
            drive=new.drive,
            node=new.node,
            voting=False,
            data_complete=False,
            since=epoch,
            previous=old.previous,
            vote_since=old.vote_since,
            recovery="refilling",
        )
    # The drive that voted last is the one whose vote must be fenced, even if several others came after it.
    last_voter = old.ref if old.voting else old.previous
    return Position(
        drive=new.drive,
        node=new.node,
        voting=False,
        data_complete=False,
        since=epoch,
        previous=None if last_voter == new else last_voter,
        vote_since=epoch if old.voting else old.vote_since,
        floor_ms=old.floor_ms,  # the replaced drive may not have stored it
    )


# -- finishing a replacement or a move


def activated(layout: Layout, target: PositionRef, evidence: Evidence) -> Position:
    """Returns a rebuilding position with its vote, if the evidence satisfies the activation rule.

    Raises:
        NotSyncedError: The drive has not copied the rows or ceilings of enough drives.
        NotAdoptedError: Too few of the former voters have adopted the new epoch.
        WrongStepError: The position is not rebuilding.
    """
    old = position_at(layout, target)
    if old.voting:
        raise WrongStepError(f"{target} votes already: only its data may be incomplete")
    if old.recovery:
        partition = layout.partition(target.partition)
        require_refilled(partition, target.position, evidence.synced, evidence.epochs)
        return replace(old, voting=True, vote_since=layout.epoch + 1, recovery="", floor_ms=0)
    quorum = _quorum_of(layout, target)
    other_voters = {other.drive for other in _others(layout, target) if other.voting}
    sources = set(other_voters)
    if old.previous is not None:
        sources.add(old.previous.drive)
    synced = [
        drive
        for drive in sources.intersection(evidence.synced.get(old.drive, ()))
        if evidence.epochs.get(drive, 0) >= old.since
    ]
    # The three conditions are those in the docstring of this module. First, the rows.
    if len(synced) < quorum.read:
        raise NotSyncedError(
            f"{target} has copied the metadata of {len(synced)} other drives, and needs those of {quorum.read}: "
            "wait for its sync"
        )
    voted = _voters_before(layout, target)
    with_ceilings = voted.intersection(synced)
    # Then the ceilings. Fewer do if all other drives are gone, since none is left to accept an old proposal.
    not_copied = (voted | other_voters).difference(synced)
    if len(with_ceilings) < quorum.accept and not not_copied.issubset(evidence.gone):
        raise NotSyncedError(
            f"{target} has the ceilings of {len(with_ceilings)} of the drives that voted with the previous one, "
            f"and needs those of {quorum.accept}, or of all that are not gone: {STALL_REMEDY}"
        )
    # Last, the epoch.
    adopted = sum(evidence.holds(drive, old.vote_since) for drive in voted)
    if adopted < quorum.accept:
        raise NotAdoptedError(
            f"{adopted} of the drives that voted in partition {target.partition} before epoch {old.vote_since} "
            f"hold it, and {quorum.accept} must: {STALL_REMEDY}"
        )
    return replace(old, voting=True, vote_since=layout.epoch + 1, floor_ms=0)


def completed(layout: Layout, target: PositionRef) -> Position:
    """Returns a position whose drive has all its shards, without the previous drive.

    Raises:
        WrongStepError: The position does not vote yet, or is already complete.
    """
    old = position_at(layout, target)
    if not old.voting:
        raise WrongStepError(f"{target} is rebuilding: wait until it votes")
    if old.data_complete:
        raise WrongStepError(f"{target} is complete: there is nothing to do")
    if old.handover:
        raise WrongStepError(f"{target} is still being handed over: wait until that has ended")
    return replace(old, data_complete=True, previous=None, floor_ms=0)


def _voters_before(layout: Layout, target: PositionRef) -> set[DriveId]:
    """Returns the drives that certainly voted in the last epoch in which this position voted.

    These are the position's previous drive, the other drives that have voted since before then, and the previous drives
    of the positions that lost their votes at the same time or later.
    """
    position = position_at(layout, target)
    voted = {position.previous.drive} if position.previous is not None else set()
    for other in _others(layout, target):
        if other.voting:
            if other.vote_since < position.vote_since:
                voted.add(other.drive)
        elif other.vote_since >= position.vote_since and other.previous is not None:
            voted.add(other.previous.drive)
    return voted


# -- helpers


def placed_drives(layout: Layout) -> set[DriveId]:
    """Returns the drives that hold data, including previous drives whose replacements are not yet complete."""
    refs: list[DriveRef | None] = []
    for position in layout.distinct_positions:
        refs += (position.ref, position.previous, position.partner)
    refs += (*layout.system, *layout.system_next, *layout.system_previous)
    return {ref.drive for ref in refs if ref is not None}


def find_positions(layout: Layout, drive: DriveId) -> list[PositionRef]:
    """Returns the positions that a drive holds."""
    return [
        PositionRef(partition.id, number)
        for partition, number in layout.positions_of(drive)
        if partition.positions[number].drive == drive
    ]


def list_moving(layout: Layout) -> Iterator[tuple[PositionRef, Position]]:
    """Yields the positions that are moving. It costs nothing if there are none."""
    if not layout.has_moves:
        return
    for partition in layout.partitions:
        for number, position in enumerate(partition.positions):
            if position.is_moving:
                yield PositionRef(partition.id, number), position


def position_at(layout: Layout, target: PositionRef) -> Position:
    """Returns the referenced position. Raises NotInLayoutError if it does not exist."""
    partition = layout.find_partition(target.partition)
    if partition is not None and 0 <= target.position < len(partition.positions):
        return partition.positions[target.position]
    raise NotInLayoutError(f"no {target} is in the layout")


def _quorum_of(layout: Layout, target: PositionRef) -> Quorum:
    return Quorum(layout.partition(target.partition).readers)


def _others(layout: Layout, target: PositionRef) -> list[Position]:
    """Returns the other positions of the partition of `target`."""
    position_at(layout, target)  # raises if there is no such position
    positions = layout.partition(target.partition).positions
    return [other for number, other in enumerate(positions) if number != target.position]


def require_voters(remain: int, needed: int, instead: str) -> None:
    """Raises TooFewRemainError, with the advice `instead`, if fewer voters remain than are needed."""
    if remain < needed:
        raise TooFewRemainError(
            f"{remain} voting drives would remain for some objects, and {needed} must: {instead}"
        )


def refuse_member(layout: Layout, target: PositionRef, new: DriveRef) -> None:
    """Raises LayoutRefusedError if the drive already holds data of the partition, or its node is not a member."""
    if layout.nodes and all(new.node != node.node for node in layout.nodes):
        raise NotInLayoutError(f"node {new.node} is not a member: let it join first")
    positions = layout.partition(target.partition).positions
    if any(new in {position.ref, position.previous, position.partner} for position in positions):
        raise DriveInUseError(
            f"drive {new.drive.hex()} has shards of the same objects: use another one"
        )


def exceeds_machine_limit(layout: Layout, target: PositionRef, node: NodeId) -> bool:
    """Returns whether the position would move to another machine, which then has more than m of its erasure set."""
    machines = layout.machines
    is_elsewhere = machines[node] != machines[position_at(layout, target).node]
    return is_elsewhere and _count_on_machine(layout, target, node) > layout.m


def _count_on_machine(layout: Layout, target: PositionRef, node: NodeId) -> int:
    """Returns how many drives of the erasure set the node's machine has after this move and all pending ones."""
    machines = layout.machines
    others = [(other.learner or other).node for other in _others(layout, target)]
    return 1 + sum(machines[other] == machines[node] for other in others)


def _require_spread(layout: Layout, target: PositionRef, new: DriveRef, *, force: bool) -> None:
    """Raises TooManyPositionsError if the drive's machine would hold more than m positions, unless `force` is set."""
    if not force and exceeds_machine_limit(layout, target, new.node):
        suitable = [
            name_of(layout, entry.node)
            for entry in layout.nodes
            if not exceeds_machine_limit(layout, target, entry.node)
        ]
        choices = f"use a drive of node {' or '.join(suitable[:3])}" if suitable else "add a node"
        raise TooManyPositionsError(
            f"some objects would have {_count_on_machine(layout, target, new.node)} drives on the machine of "
            f"node {name_of(layout, new.node)}, and survive the loss of {layout.m}: "
            f"{choices}, or force it"
        )


def holds_system_registers(layout: Layout, target: PositionRef) -> bool:
    """Returns whether the position must keep its drive until the system set has changed."""
    changing = bool(layout.system_next or layout.system_previous)
    return changing and target.partition == layout.system_set


def change_positions(layout: Layout, steps: Mapping[PositionRef, PositionStep]) -> Layout:
    """Returns the next layout, in which each partition has taken the first of its steps that is not refused.

    Raises the first refusal if there is no such step.
    """
    changed: dict[PartitionId, Partition] = {}
    refusals: list[ConfigError] = []
    for target, step in steps.items():
        if target.partition not in changed:
            try:
                position = step(layout, target)
            except ConfigError as refusal:
                refusals.append(refusal)
                continue
            changed[target.partition] = with_position(
                layout.partition(target.partition), target.position, position
            )
    if not changed:
        raise refusals[0] if refusals else WrongStepError("there is nothing to do")
    return next_epoch(layout, partitions=layout.partitions_with(*changed.values()))


def with_position(partition: Partition, number: int, position: Position) -> Partition:
    """Returns the partition with another value of one position."""
    positions = (*partition.positions[:number], position, *partition.positions[number + 1 :])
    return replace(partition, positions=positions)


def next_epoch(layout: Layout, **changes: object) -> Layout:
    """Returns the layout of the next epoch with these fields changed. Raises LayoutRefusedError if it is invalid."""
    changed = replace(layout, epoch=layout.epoch + 1, **changes)
    try:
        check_layout(changed)
    except LayoutError as error:
        raise LayoutRefusedError(f"{error}: check the arguments") from error
    return changed
