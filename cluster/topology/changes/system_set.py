"""Layout changes that move the system set to other drives by joint consensus (ADR 8).

The old drives O hand over to the new drives N in three epochs:

    epoch  an ACCEPT needs  a read uses  step                      allowed when
    e+1    O and N          O            begin_system_change
    e+2    O and N          N            switch_system_set         N has the rows of Qr of O, and Qw of O hold e+1
    e+3    N                N            finish_system_change      N has the ceilings of Qw of O, and these hold e+2

Dropping O at e+2 would be unsafe: a coordinator still at e+1 could read from O while another at e+2 writes only to N,
and their quorums would not intersect. Keeping the joint quorum for one more epoch makes the reads of each epoch
intersect the accepts of both adjacent epochs, and drives that hold a newer epoch refuse older ones.

Drives that are in both O and N also copy rows, because each may lack a value that Qw of O have chosen, and N may be so
small that a single drive matters.

A proposal that was prepared by O alone and accepted by a minority must not outrank a value that N alone later chooses
at a lower ballot. Before O leaves, every drive of N therefore raises its floor to the ceilings of Qw of O, as the
replacement of a drive does. The layout carries that floor (cluster.topology.changes.floors).
"""

from collections import Counter
from collections.abc import Collection

from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM, DriveRef
from cluster.layout.quorum import Quorum
from cluster.layout.validation import SYSTEM_SIZES
from cluster.topology.changes.drive_list import usable_drives
from cluster.topology.changes.floors import find_floor
from cluster.topology.changes.positions import Evidence, next_epoch
from cluster.topology.changes.refusals import (
    STALL_REMEDY,
    ChangeInFlightError,
    NotAdoptedError,
    NotInLayoutError,
    NotSyncedError,
    WrongStepError,
)


def choose_system_drives(
    layout: Layout, size: int, avoid: Collection[DriveId] = ()
) -> tuple[DriveRef, ...]:
    """Chooses `size` drives in as many zones and on as many machines as possible, preferring the current system drives.

    Raises:
        NotInLayoutError: The size is not allowed, or too few drives are eligible.
    """
    if size not in SYSTEM_SIZES:
        raise NotInLayoutError(f"the configuration cannot be on {size} drives: choose 1, 3, 5 or 7")
    eligible = _list_eligible(layout)
    # Current members first, then the others in order of position, which alternates between machines.
    wanted = [
        ref
        for ref in dict.fromkeys((*layout.system_drives, *eligible))
        if ref.drive not in avoid and ref in eligible
    ]
    if len(wanted) < size:
        raise NotInLayoutError(
            f"{size} system drives were requested, but only {len(wanted)} are eligible: choose a smaller size"
        )
    chosen: list[DriveRef] = []
    machines = layout.machines
    on_machine = Counter[str]()
    in_zone = Counter[str]()
    zones = layout.zones or machines
    disks = layout.index_disks
    on_disk = Counter[int | DriveId]()

    def count_neighbors(ref: DriveRef) -> tuple[int, int, int]:
        disk = disks.get(ref.drive, ref.drive)
        return in_zone[zones[ref.node]], on_machine[machines[ref.node]], on_disk[disk]

    while len(chosen) < size:
        ref = min((ref for ref in wanted if ref not in chosen), key=count_neighbors)
        chosen.append(ref)
        on_disk[disks.get(ref.drive, ref.drive)] += 1
        on_machine[machines[ref.node]] += 1
        in_zone[zones[ref.node]] += 1
    return tuple(chosen)


def _list_eligible(layout: Layout) -> list[DriveRef]:
    """Returns the usable drives or, until the drives of a new store are listed, the complete voters that will stay."""
    if layout.drives:
        return [entry.ref for entry in usable_drives(layout)]
    draining = {entry.node for entry in layout.nodes if entry.state == "draining"}
    return [
        position.ref
        for position in layout.distinct_positions
        if position.voting and position.data_complete
        if position.learner is None and position.node not in draining
    ]


def begin_system_change(layout: Layout, size: int, *, avoid: Collection[DriveId] = ()) -> Layout:
    """Returns epoch e+1, in which the new drives copy the system registers and accepts also need their majority.

    `avoid` must list the drives that are dead or about to leave. From this epoch on, nothing can be accepted without a
    majority of the new drives, not even the cancellation of this change.
    """
    _refuse_another_change(layout)
    new = choose_system_drives(layout, size, avoid)
    if set(new) == set(layout.system_drives) and not layout.system_forced:
        raise WrongStepError("the configuration is already on these drives: there is nothing to do")
    epoch = layout.epoch + 1
    return replace(layout, epoch=epoch, system_next=new, system_since=epoch)


def list_system_drives(layout: Layout) -> Layout:
    """Separates the system set from the partition whose drives it has, so that either can change alone.

    The voters and the quorums stay the same, so this takes one epoch. The partition must have at most 11 drives.
    """
    _refuse_another_change(layout)
    if layout.system_set == SYSTEM:
        raise WrongStepError("the system drives are listed already")
    return next_epoch(layout, system_set=SYSTEM, system=layout.system_drives)


def _refuse_another_change(layout: Layout) -> None:
    """Raises ChangeInFlightError if the system set is already changing, or one of its drives does not vote."""
    if layout.system_next or layout.system_previous:
        raise ChangeInFlightError(
            "the cluster's configuration is moving: finish or cancel that first"
        )
    if layout.system_set != SYSTEM:
        positions = layout.partition(layout.system_set).positions
        if not all(position.voting for position in positions):
            raise ChangeInFlightError(
                "a drive with the cluster's configuration is rebuilding: wait until it votes"
            )


def cancel_system_change(layout: Layout) -> Layout:
    """Returns to the old drives. This is allowed only in epoch e+1, while every accept still needs them."""
    if not layout.system_next:
        raise WrongStepError(
            "no move of the configuration can be cancelled now: once reads use the new drives, finish it and "
            "change back"
        )
    return replace(layout, epoch=layout.epoch + 1, system_next=(), system_since=0)


def switch_system_set(layout: Layout, evidence: Evidence) -> Layout:
    """Returns epoch e+2, in which reads use the new drives.

    Raises:
        NotSyncedError: A new drive has not copied the rows of enough old drives.
        NotAdoptedError: Too few old drives have adopted epoch e+1.
        WrongStepError: The layout is not at epoch e+1 of a change.
    """
    if not layout.system_next:
        raise WrongStepError("the cluster's configuration is not moving: begin that first")
    old = layout.system_drives
    needed = len(old) if layout.system_forced else Quorum(len(old)).read
    old_drives = {ref.drive for ref in old}
    for ref in layout.system_next:
        copied = {
            drive
            for drive in old_drives.intersection(evidence.synced.get(ref.drive, ()))
            if evidence.epochs.get(drive, 0) >= layout.system_since
        }
        held = copied | old_drives.intersection([ref.drive])  # an old drive has its own rows
        if len(held) < needed:
            raise NotSyncedError(
                f"drive {ref.drive.hex()} has the system registers of {len(held)} drives, and needs those of "
                f"{needed}: wait for its sync, or cancel the change"
            )
    _require_epoch(old, layout.system_since, evidence)
    epoch = layout.epoch + 1
    return replace(
        layout,
        epoch=epoch,
        system_set=SYSTEM,
        system=layout.system_next,
        system_next=(),
        system_previous=old,
        system_forced=False,
        system_since=epoch,
    )


def finish_system_change(layout: Layout, evidence: Evidence) -> Layout:
    """Returns epoch e+3, in which only the new drives are used.

    Raises:
        NotSyncedError: Too few old drives have reported a bound on their promises.
        NotAdoptedError: Too few old drives have adopted epoch e+2.
        WrongStepError: The layout is not at epoch e+2 of a change.
    """
    if not layout.system_previous:
        raise WrongStepError(
            "reads do not use the new system drives yet: begin the change, and switch first"
        )
    _require_epoch(layout.system_previous, layout.system_since, evidence)
    floors = {
        drive: floor
        for drive, floor in evidence.floors.items()
        if evidence.holds(drive, layout.system_since)
    }
    inherited_ms = find_floor(layout.system_previous, layout.system, floors, evidence.gone)
    floor_ms = max(layout.floor_ms, inherited_ms)
    return replace(
        layout, epoch=layout.epoch + 1, system_previous=(), system_since=0, floor_ms=floor_ms
    )


def _require_epoch(old: Collection[DriveRef], epoch: int, evidence: Evidence) -> None:
    """Raises NotAdoptedError unless a majority of the `old` drives can no longer vote before `epoch`."""
    adopted = sum(evidence.holds(ref.drive, epoch) for ref in old)
    needed = Quorum(len(old)).accept
    if adopted < needed:
        raise NotAdoptedError(
            f"{adopted} of the old system drives hold epoch {epoch}, and {needed} must: {STALL_REMEDY}"
        )
