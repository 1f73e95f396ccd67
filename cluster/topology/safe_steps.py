"""Decides which steps of a change keep the store's fault tolerance (I34). Pure.

The planner only judges where the partitions end up. This module judges the states in between, so that none of them
survives fewer failures than both the state before and the state after. Drives that are down are not considered.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from itertools import groupby

import attrs

from cluster.layout.document import Layout
from cluster.layout.partitions import Code, DriveRef, Partition, Position
from cluster.topology.tolerance import Tolerance, placement_tolerates, weakest


@attrs.frozen(slots=False)
class SafeSteps:
    """The judgments for one layout. The first takes time in proportion to its distinct erasure sets."""

    _layout: Layout
    _moves: dict[tuple[Position, ...], list[list[int]]] = attrs.field(init=False, factory=dict)

    def list_moves(self, partition: Partition) -> list[int]:
        """Returns the positions of a settled partition whose planned moves may be next, the most urgent first.

        While the code changes, the bodies with the narrower code are at the first positions only, which the planner
        does not spread. A move that would harm them waits until the change has ended. At any other time, a partition
        with planned moves has one that may be next.
        """
        return [
            number for equally_urgent in self.rank_moves(partition) for number in equally_urgent
        ]

    def rank_moves(self, partition: Partition) -> list[list[int]]:
        """Returns the result of `list_moves` in groups that are equally urgent."""
        key = partition.positions
        if key not in self._moves:
            self._moves[key] = self._find_moves(partition)
        return self._moves[key]

    def can_move(self) -> bool:
        """Returns whether a move has begun, or a planned one may be next."""
        partitions = self._layout.representatives
        return any(
            not partition.is_settled or self.list_moves(partition) for partition in partitions
        )

    def must_move_before_recoding(self) -> bool:
        """Returns whether bodies with the target code would be the store's weakest until some moves have been made.

        All partitions must have the positions of that code.
        """
        layout = self._layout
        if not layout.has_moves:
            return False
        now = judge_target_code(layout)
        then = judge_target_code(layout, is_moved=True)
        return now.falls_below(self._floor, then) and self.can_move()

    @cached_property
    def _floor(self) -> Tolerance:
        """The tolerance down to which a move may take a partition.

        It is that of the weakest partition after all planned moves, or of the weakest one now while the code changes.
        """
        layout = self._layout
        drives = _planned_drives if layout.code_change is None else _present_drives
        return _judge(layout, drives, layout.stored_codes)

    def _find_moves(self, partition: Partition) -> list[list[int]]:
        """Computes the result of `rank_moves`.

        It judges the partition after each single move, for every code that its bodies may have. A move is safe unless
        it takes the partition below both its present tolerance and the store's floor. The moves that leave the
        partition strongest are the most urgent.
        """
        layout = self._layout
        refs = [position.ref for position in partition.positions]
        codes = dict.fromkeys((*layout.stored_codes(partition), layout.target_code))

        def judge(drives: Sequence[DriveRef]) -> list[Tolerance]:
            return [
                placement_tolerates(layout, drives, code) for code in codes if code.n <= len(drives)
            ]

        after_move = {
            number: judge([*refs[:number], position.learner, *refs[number + 1 :]])
            for number, position in enumerate(partition.positions)
            if position.learner is not None and position.learner not in refs
        }
        before = judge(refs) if after_move else []

        def is_safe(number: int) -> bool:
            pairs = zip(after_move[number], before, strict=True)
            return not any(new != old and new.falls_below(old, self._floor) for new, old in pairs)

        def strength(number: int) -> tuple[int, ...]:
            after = weakest(*after_move[number])
            return after.read_nodes, after.read_zones, after.write_nodes, after.write_zones

        ranked = sorted(after_move, key=strength, reverse=True)
        safe = list(filter(is_safe, ranked))
        # Machines alone or zones alone always allow a safe order: first the moves that even out the shards, and then
        # the others. If the two contradict each other, the least harmful move is made.
        allowed = safe if safe or layout.code_change is not None else ranked[:1]
        return [list(equally_urgent) for _, equally_urgent in groupby(allowed, key=strength)]


def judge_target_code(layout: Layout, *, is_moved: bool = False) -> Tolerance:
    """Returns the tolerance that bodies with the target code would have now, or after the planned moves.

    Only the partitions that have the positions of that code count, and there must be one.
    """
    drives = _planned_drives if is_moved else _present_drives
    return _judge(layout, drives, lambda _: [layout.target_code])


def _judge(
    layout: Layout,
    drives_of: Callable[[Partition], Iterator[list[DriveRef]]],
    codes_of: Callable[[Partition], Sequence[Code]],
) -> Tolerance:
    """Returns the weakest tolerance of any partition, with any of its lists of drives and any of its codes.

    `drives_of` yields the lists of drives to judge for a partition, and `codes_of` returns the codes.
    """
    tolerances = {
        placement_tolerates(layout, refs, code)
        for partition in layout.representatives
        for refs in drives_of(partition)
        for code in codes_of(partition)
        if code.n <= len(refs)
    }
    return weakest(*tolerances)


def _present_drives(partition: Partition) -> Iterator[list[DriveRef]]:
    """Yields the drives of a partition, or in a handover those before it and those after it."""
    positions = partition.positions
    yield [_drive_before_handover(position) for position in positions]
    if not partition.is_settled:
        yield [_drive_after_handover(position) for position in positions]


def _drive_before_handover(position: Position) -> DriveRef:
    if position.was_handed_over and position.previous is not None:
        return position.previous
    return position.ref


def _drive_after_handover(position: Position) -> DriveRef:
    if position.handover == "copying" and position.learner is not None:
        return position.learner
    return position.ref


def _planned_drives(partition: Partition) -> Iterator[list[DriveRef]]:
    """Yields the drives that a partition has once its planned moves are made."""
    yield [position.learner or position.ref for position in partition.positions]
