"""Changes the drive of a position: each function returns the layout of the next epoch, or refuses it with advice. Pure.

A drive that takes over a position goes through three layouts:

    replace_drive or switch_move   it has no vote, and copies rows
    activate                       it votes
    complete_data                  it has all shards, and the previous drive is forgotten

`activate` has three conditions (the activation rule):

1. The drive has the rows of Qr other drives, copied after these adopted the epoch in which it came.
2. Qw of the drives that voted before it came hold that epoch. Else a coordinator on the far side of a partition could
   still read Qr of them, and miss what was written with the new drive's vote.
3. The drive has the ceilings of Qw of these. The promises of its predecessor are lost, and a proposal that relies on
   them would outrank what the new drive helps to choose.

For 2 and 3 only drives count that *voted* then: a coordinator of an old epoch needs no answer of a rebuilding drive, so
a rebuilding drive's epoch proves nothing.

After a forced recovery another rule applies: see cluster.topology.changes.refilling.
"""

from collections.abc import Collection, Mapping

import msgspec
from msgspec.structs import replace

from cluster.base.ids import DriveId, NodeId
from cluster.layout.document import (
    DriveRef,
    Layout,
    LayoutError,
    Position,
    check_layout,
)
from cluster.layout.names import name_of
from cluster.layout.quorum import Quorum
from cluster.topology.changes.refilling import require_refilled
from cluster.topology.changes.refusals import (
    ChangeInFlightError,
    DataLossError,
    DriveInUseError,
    LayoutRefusedError,
    NotAdoptedError,
    NotInLayoutError,
    NotSyncedError,
    SystemMemberError,
    TooFewRemainError,
    WrongStepError,
)
from cluster.topology.formation import CrowdedNodeError


class PositionRef(msgspec.Struct, frozen=True):
    """Names a position of a set."""

    set_id: int
    position: int

    def __str__(self) -> str:
        return f"position {self.position} of set {self.set_id}"


class Evidence(msgspec.Struct, frozen=True, kw_only=True):
    """What drives have answered about themselves: the proof that a step is safe."""

    epochs: Mapping[DriveId, int] = msgspec.field(
        default_factory=dict
    )  # of the layout that each holds durably
    # A new drive -> the drives whose rows it has copied completely, after they adopted the epoch in which it came.
    synced: Mapping[DriveId, Collection[DriveId]] = msgspec.field(default_factory=dict)
    gone: Collection[
        DriveId
    ] = ()  # drives of which the operator vouches that they will never answer again

    def holds(self, drive: DriveId, epoch: int) -> bool:
        """Whether the drive can no longer vote in an epoch before this one."""
        return self.epochs.get(drive, 0) >= epoch or drive in self.gone


# -- a dead drive


def begin_replacement(
    layout: Layout,
    place: PositionRef,
    new: DriveRef,
    *,
    accept_data_loss: bool = False,
    force: bool = False,
) -> Layout:
    """Replaces a dead drive; if it holds system registers, names its successor, which takes over after these moved.

    See replace_drive, and moves.py for what follows.
    """
    _check_replacement(layout, place, new, accept_data_loss=accept_data_loss, force=force)
    old = position_at(layout, place)
    if holds_system_registers(layout, place):
        return _with_position(layout, place, replace(old, learner=new))
    return _with_position(layout, place, _rebuilding(layout, old, new))


def replace_drive(
    layout: Layout,
    place: PositionRef,
    new: DriveRef,
    *,
    accept_data_loss: bool = False,
    force: bool = False,
) -> Layout:
    """Gives the position of a dead drive to a new one, which rebuilds. The dead drive may itself have been rebuilding.

    Needs Qr other voting drives, whose rows the new drive copies; in the system set Qw. Several positions may rebuild
    at once.
    """
    _refuse_system_member(layout, place)
    _check_replacement(layout, place, new, accept_data_loss=accept_data_loss, force=force)
    return _with_position(layout, place, _rebuilding(layout, position_at(layout, place), new))


def _check_replacement(
    layout: Layout, place: PositionRef, new: DriveRef, *, accept_data_loss: bool, force: bool
) -> None:
    others = _others(layout, place)
    if new != position_at(layout, place).learner:
        refuse_used(layout, new)
    _refuse_crowded(layout, place, new, force=force)
    if position_at(layout, place).recovery:
        return  # the forced recovery has accepted what the loss of this position means
    if layout.erasure_set(place.set_id).is_recovering:
        raise ChangeInFlightError(
            f"set {place.set_id} still has reduced quorums after a forced recovery: first replace the drives that were "
            "lost then, and wait until the new ones vote. If the set has lost its quorum again, the last resort is "
            "`storectl cluster recover`"
        )
    # The layout itself lies in the system set: without its accept quorum the new drive could never be given its vote.
    code = layout.code_of(place.set_id)
    quorum, is_system = Quorum(code.n), place.set_id == layout.system_set
    needed = quorum.accept if is_system else quorum.read
    instead = (
        "wait until a rebuilding drive votes, or put a drive of this set back first. If they are lost for good, the "
        "last resort is `storectl cluster recover`"
    )
    _require_voters(place, sum(p.voting for p in others), needed, instead)
    complete = sum(p.data_complete for p in others)
    if complete < code.k and not accept_data_loss:
        raise DataLossError(
            f"set {place.set_id} would have {complete} complete positions, and its code needs {code.k}: data would "
            f"be lost. Put drives back, wait for rebuilding ones, or accept the loss explicitly"
        )


def _rebuilding(layout: Layout, old: Position, new: DriveRef) -> Position:
    epoch = layout.epoch + 1
    if old.recovery:
        return Position(
            drive=new.drive, node=new.node, voting=False, data_complete=False, since=epoch,
            previous=old.previous, vote_since=old.vote_since, recovery="refilling",
        )  # fmt: skip
    return Position(
        drive=new.drive,
        node=new.node,
        voting=False,
        data_complete=False,
        since=epoch,
        # The drive that voted last is the one whose vote must be fenced, even if several others came after it.
        previous=old.ref if old.voting else old.previous,
        vote_since=epoch if old.voting else old.vote_since,
    )


# -- moving a position


def begin_move(layout: Layout, place: PositionRef, to: DriveRef, *, force: bool = False) -> Layout:
    """First step of a move: names the drive that is to have the position, and the present drive still votes.

    `to` receives no rows yet. It would keep rows that all members purge meanwhile, and bring them back when it votes.
    """
    old = position_at(layout, place)
    if old.learner is not None:
        raise ChangeInFlightError(f"{place} is about to move to another drive: cancel that first")
    refuse_used(layout, to)
    _refuse_crowded(layout, place, to, force=force)
    if old.previous is not None or not old.data_complete:
        raise WrongStepError(f"{place} is not complete: wait until it is healed")
    _require_whole_set(layout, place)
    return _with_position(layout, place, replace(old, learner=to))


def switch_move(layout: Layout, place: PositionRef) -> Layout:
    """Second step of a move: the learner gets the position and copies its rows, also from the previous drive."""
    _refuse_system_member(layout, place)
    old = position_at(layout, place)
    if old.learner is None:
        raise WrongStepError(f"no move of {place} has begun: begin it first")
    _require_whole_set(layout, place)
    return _with_position(layout, place, _rebuilding(layout, old, old.learner))


def cancel_move(layout: Layout, place: PositionRef) -> Layout:
    """Cancels a move before its second step."""
    old = position_at(layout, place)
    if old.learner is None:
        raise WrongStepError(
            f"no move of {place} can be cancelled: after its second step, let it end and move back"
        )
    return _with_position(layout, place, replace(old, learner=None))


# -- the end of both


def activate(layout: Layout, place: PositionRef, evidence: Evidence) -> Layout:
    """Gives the rebuilding drive its vote. Raises NotSyncedError, NotAdoptedError, WrongStepError."""
    old = position_at(layout, place)
    if old.voting:
        raise WrongStepError(f"{place} votes already: only its data may be incomplete")
    if old.recovery:
        erasure_set = layout.erasure_set(place.set_id)
        require_refilled(erasure_set, place.position, evidence.synced, evidence.epochs)
        voting = replace(old, voting=True, vote_since=layout.epoch + 1, recovery="")
        return _with_position(layout, place, voting)
    quorum = Quorum(layout.code_of(place.set_id).n)
    sources = {p.drive for p in _others(layout, place) if p.voting}
    if old.previous is not None:
        sources.add(old.previous.drive)
    synced = [
        drive
        for drive in sources.intersection(evidence.synced.get(old.drive, ()))
        if evidence.epochs.get(drive, 0) >= old.since
    ]
    if len(synced) < quorum.read:
        raise NotSyncedError(
            f"{place} has the rows of {len(synced)} other drives, and needs those of {quorum.read}: wait for its sync"
        )
    voted = _voters_before(layout, place)
    fenced = voted.intersection(synced)
    others = {p.drive for p in _others(layout, place) if p.voting}
    if len(fenced) < quorum.accept and not (voted | others) - set(synced) <= set(evidence.gone):
        raise NotSyncedError(
            f"{place} has the ceilings of {len(fenced)} of the drives that voted with the previous one, and needs "
            f"those of {quorum.accept}, or of all that are not gone: bring their nodes back, or vouch that they are "
            f"gone"
        )
    hold = sum(evidence.holds(drive, old.vote_since) for drive in voted)
    if hold < quorum.accept:
        raise NotAdoptedError(
            f"{hold} of the drives that voted in set {place.set_id} before epoch {old.vote_since} hold it, and "
            f"{quorum.accept} must: bring their nodes back, or vouch that the old drive is gone"
        )
    return _with_position(layout, place, replace(old, voting=True, vote_since=layout.epoch + 1))


def complete_data(layout: Layout, place: PositionRef) -> Layout:
    """Notes that the drive has every shard of its position, and forgets the previous one. Raises WrongStepError."""
    old = position_at(layout, place)
    if not old.voting or old.data_complete:
        raise WrongStepError(
            f"{place} is complete: nothing is to be done"
            if old.voting
            else f"{place} is rebuilding: wait until it votes"
        )
    return _with_position(layout, place, replace(old, data_complete=True, previous=None))


def _voters_before(layout: Layout, place: PositionRef) -> set[DriveId]:
    """The drives that certainly voted in the last epoch in which the position voted."""
    mine = position_at(layout, place)
    voted = {mine.previous.drive} if mine.previous is not None else set()
    for other in _others(layout, place):
        if other.voting:
            if other.vote_since < mine.vote_since:
                voted.add(other.drive)
        elif other.vote_since >= mine.vote_since and other.previous is not None:
            voted.add(other.previous.drive)
    return voted


# -- shared


def placed_drives(layout: Layout) -> set[DriveId]:
    """The drives that hold data of the layout, or held some until their successors have it."""
    positions = [position for erasure_set in layout.sets for position in erasure_set.positions]
    refs = [ref for p in positions for ref in (p.ref, p.previous) if ref is not None]
    refs += (*layout.system, *layout.system_next, *layout.system_previous)
    return {ref.drive for ref in refs}


def find_place(layout: Layout, drive: DriveId) -> PositionRef | None:
    """The position that a drive has; None: it has none."""
    for erasure_set in layout.sets:
        for number, position in enumerate(erasure_set.positions):
            if position.drive == drive:
                return PositionRef(erasure_set.set_id, number)
    return None


def position_at(layout: Layout, place: PositionRef) -> Position:
    """The position. Raises NotInLayoutError."""
    erasure_set = layout.find_set(place.set_id)
    if erasure_set is not None and 0 <= place.position < len(erasure_set.positions):
        return erasure_set.positions[place.position]
    raise NotInLayoutError(f"no {place}: `cluster status` shows the sets")


def refuse_in_flight(layout: Layout) -> None:
    """Raises ChangeInFlightError while a position moves or rebuilds, or the system set changes."""
    for erasure_set in layout.sets:
        for number, position in enumerate(erasure_set.positions):
            if position.learner is not None or not position.voting:
                place = PositionRef(erasure_set.set_id, number)
                if position.recovery == "lost" and position.learner is None:
                    raise ChangeInFlightError(
                        f"{place} has no drive since a forced recovery: give it one first, by "
                        "`storectl drive replace` or `storectl node retire`"
                    )
                raise ChangeInFlightError(f"{place} is changing: wait until that has ended")
    if layout.system_next or layout.system_previous:
        raise ChangeInFlightError("the system set is changing: finish or cancel that first")


def _others(layout: Layout, place: PositionRef) -> list[Position]:
    position_at(layout, place)  # refuses a set that was removed
    positions = layout.erasure_set(place.set_id).positions
    return [p for number, p in enumerate(positions) if number != place.position]


def _require_whole_set(layout: Layout, place: PositionRef) -> None:
    """Refuses an optional change unless the rest of the set is whole and can accept writes."""
    others = _others(layout, place)
    for number, position in enumerate(layout.erasure_set(place.set_id).positions):
        if number != place.position and not (position.voting and position.data_complete):
            raise ChangeInFlightError(
                f"{PositionRef(place.set_id, number)} is {'partial' if position.voting else 'rebuilding'}: wait until "
                "the set is whole"
            )
    needed = Quorum(layout.code_of(place.set_id).n).accept
    _require_voters(place, len(others), needed, "put new objects into another set instead")


def _require_voters(place: PositionRef, remain: int, needed: int, instead: str) -> None:
    if remain < needed:
        raise TooFewRemainError(
            f"{remain} voting drives of set {place.set_id} would remain, and {needed} must: {instead}"
        )


def refuse_used(layout: Layout, new: DriveRef) -> None:
    """Raises LayoutRefusedError for a drive that has a place already, or whose node is no member."""
    if layout.nodes and all(new.node != node.node for node in layout.nodes):
        raise NotInLayoutError(f"node {new.node} is no member: let it join first")
    if any(ref.drive == new.drive for ref in layout.all_drives()):
        raise DriveInUseError(
            f"drive {new.drive.hex()} has a place in the layout: take an empty one"
        )


def is_crowded(layout: Layout, place: PositionRef, node: NodeId) -> bool:
    """Whether a drive of this node at the position would put more than m drives of the set on another machine."""
    machines = layout.machines
    is_elsewhere = machines[node] != machines[position_at(layout, place).node]
    return is_elsewhere and _count_with(layout, place, node) > layout.code_of(place.set_id).m


def _count_with(layout: Layout, place: PositionRef, node: NodeId) -> int:
    """The drives of the set on the node's machine, with the position on that node, and others where they will be."""
    machines = layout.machines
    others = [(other.learner or other).node for other in _others(layout, place)]
    return 1 + sum(machines[other] == machines[node] for other in others)


def _refuse_crowded(layout: Layout, place: PositionRef, new: DriveRef, *, force: bool) -> None:
    if not force and is_crowded(layout, place, new.node):
        roomy = [
            name_of(layout, n.node) for n in layout.nodes if not is_crowded(layout, place, n.node)
        ]
        choices = f"take a drive of node {' or '.join(roomy[:3])}" if roomy else "add a node"
        raise CrowdedNodeError(
            f"set {place.set_id} would have {_count_with(layout, place, new.node)} drives on the machine of "
            f"node {name_of(layout, new.node)}, and survives the loss of {layout.code_of(place.set_id).m}: "
            f"{choices}, or force it"
        )


def holds_system_registers(layout: Layout, place: PositionRef) -> bool:
    """Whether the position has to keep its drive until the system set has changed."""
    old = position_at(layout, place)
    system = (*layout.system, *layout.system_next, *layout.system_previous)
    changing = bool(layout.system_next or layout.system_previous)
    return old.ref in system or (changing and place.set_id == layout.system_set)


def _refuse_system_member(layout: Layout, place: PositionRef) -> None:
    if holds_system_registers(layout, place):
        raise SystemMemberError(
            f"the drive at {place} holds system registers: change the system set to other drives first"
        )


def _with_position(layout: Layout, place: PositionRef, position: Position) -> Layout:
    erasure_set = layout.erasure_set(place.set_id)
    positions = list(erasure_set.positions)
    positions[place.position] = position
    sets = layout.sets_with(replace(erasure_set, positions=tuple(positions)))
    return next_epoch(layout, sets=sets)


def next_epoch(layout: Layout, **changes: object) -> Layout:
    """The layout of the next epoch with these changes. Raises LayoutRefusedError."""
    changed = replace(layout, epoch=layout.epoch + 1, **changes)
    try:
        check_layout(changed)
    except LayoutError as error:
        raise LayoutRefusedError(f"{error}: check what was given") from error
    return changed
