"""Checks that the history of one key is linearizable (Herlihy and Wing, 1990). Pure.

This is the search of Wing and Gong (1993) with the cache of Lowe ("Testing for linearizability", 2017). In general its
running time is exponential in the number of concurrent operations, and an operation of unknown outcome is concurrent
with all later ones. The following reductions keep histories of thousands of operations cheap, without losing any
linearization:

- An operation that changes nothing is linearized as soon as it fits.
- Version ids are never reused. A deletion by id must therefore follow every operation that saw the version, and can
  be linearized as soon as it does. Batches of deletions then cause no branching.
- Versions never change their order, so a version is created only after those that a listing shows below it.
- A write of unknown outcome matters only if some response showed what it wrote. Equal writes, such as delete markers,
  are interchangeable, so they are linearized in the order in which they started.
"""

import functools
import math
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import pairwise

import attrs

from cli.chaos.versions.model import (
    KeyOperation,
    ListedVersions,
    Outcome,
    Put,
    Read,
    Remove,
    State,
    Update,
)
from cluster.objects.model import NULL

MAX_STATES = 200_000  # per search: about a minute, and a few hundred MB


def find_violation(history: Iterable[KeyOperation], max_states: int = MAX_STATES) -> str | None:
    """Returns a description of the violation, or None if the history is linearizable.

    The key must start out empty, and clients may delete only ids that a response has shown. The history must end with a
    complete listing, from which the checker learns the ids of versions whose responses were lost. A search that exceeds
    `max_states` counts as a violation.
    """
    search = _Search(_prepare(list(history)))
    pending: list[tuple[int, State]] = [(0, ())]
    visited: set[tuple[int, State]] = set()
    furthest = 0
    while pending:
        done, state = search.advance(*pending.pop())
        if search.is_complete(done):
            return None
        if (done, state) in visited:
            continue
        visited.add((done, state))
        furthest = max(furthest, _first_missing(done))
        if len(visited) > max_states:
            return f"no order among {max_states} states explains {search.operations[furthest]}"
        pending += reversed(list(search.branches(done, state)))
    return f"no order explains {search.operations[furthest]}"


def _prepare(history: Sequence[KeyOperation]) -> list[KeyOperation]:
    """Drops irrelevant operations, and lists the candidate versions of each write of unknown outcome."""
    seen = _Sightings(history)
    prepared: list[KeyOperation] = []
    for op in history:
        is_unanswered_read = isinstance(op, Read | ListedVersions) and not op.is_definite
        if op.outcome is Outcome.FAILED or is_unanswered_read:
            continue
        if isinstance(op, Put) and not op.version_ids:
            prepared.append(attrs.evolve(op, version_ids=seen.may_be_created_by(op)))
        elif isinstance(op, Update) and not op.is_definite and op.attribute in {"tags", "acl"}:
            # Unlike a lock, these attributes have no effect on other operations.
            prepared.append(attrs.evolve(op, version_ids=seen.may_be_changed_by(op)))
        else:
            prepared.append(op)
    return prepared


class _Sightings:
    """What the responses of a history have shown of its versions."""

    def __init__(self, history: Sequence[KeyOperation]) -> None:
        # For each field and value, the ids of the versions that had it. The inner dictionaries are ordered sets.
        self._with_field: dict[tuple[str, Hashable], dict[str, None]] = defaultdict(dict)
        self._claimed = {NULL}  # the ids that are known to come from a certain write
        has_content: dict[str, bool] = defaultdict(bool)  # whether any response showed it
        for op in history:
            if isinstance(op, Put):
                self._claimed.update(op.version_ids)
            if not op.is_definite:
                continue
            for version_id, fields in op.sightings():
                has_content[version_id] |= "content" in fields
                for field in fields.items():
                    self._with_field[field][version_id] = None
        self._unidentified = [name for name, is_shown in has_content.items() if not is_shown]

    def may_be_created_by(self, put: Put) -> list[str]:
        """Returns the ids of the versions that a write of unknown outcome may have created."""
        candidates = (*self._with_field["content", put.content], *self._unidentified)
        return [*(name for name in candidates if name not in self._claimed), NULL]

    def may_be_changed_by(self, update: Update) -> list[str]:
        """Returns the ids of the versions that showed the value of an update, and that it may have addressed."""
        candidates = self._with_field[update.attribute, update.value]
        return [name for name in candidates if update.is_current or name in update.version_ids]


class _Search:
    """The steps of a search. Operations are sorted by end time, and `done` is a bitmap of the linearized ones."""

    def __init__(self, operations: Sequence[KeyOperation]) -> None:
        self.operations = sorted(operations, key=lambda op: (_deadline(op), op.start))
        self._definite = (1 << sum(op.is_definite for op in operations)) - 1
        self._open_at = functools.cache(self._find_open)
        self._older = _older_neighbours(operations)
        witnesses: dict[str, int] = defaultdict(int)
        self._reads = self._conditional = 0
        for index, op in enumerate(self.operations):
            if isinstance(op, Read | ListedVersions) or op.outcome is Outcome.REFUSED:
                self._reads |= 1 << index
            if isinstance(op, Put) and op.if_absent:
                self._conditional |= 1 << index
            if op.is_definite:
                for version_id, _ in op.sightings():
                    witnesses[version_id] |= 1 << index
        self._after = {  # for an operation, the bitmap of those that it must follow
            index: witnesses[op.version_id] & ~(1 << index)
            for index, op in enumerate(self.operations)
            if isinstance(op, Remove) and op.version_id != NULL and not _has_bit(self._reads, index)
        }
        self._removals = sum(1 << index for index in self._after)
        equals: dict[Hashable, int] = defaultdict(int)
        for index, op in enumerate(self.operations):
            if isinstance(op, Put) and not op.is_definite:
                kind = op.content, tuple(op.version_ids), op.if_absent, op.modes
                self._after[index] = equals[kind]
                equals[kind] |= 1 << index

    def is_complete(self, done: int) -> bool:
        """Returns whether all definite operations are linearized."""
        return done & self._definite == self._definite

    def advance(self, done: int, state: State) -> tuple[int, State]:
        """Greedily linearizes all operations that cannot benefit from a later position."""
        while not self.is_complete(done):
            before = done
            # Removals wait for conditional writes, which depend on the current version without showing it.
            eager = self._reads
            if not self._conditional & ~done:
                eager |= self._removals
            for index in self._candidates(done):
                if _has_bit(eager, index):
                    after = next(self.operations[index].apply(state), None)
                    if after is not None:
                        done |= 1 << index
                        state = after
            if done == before:
                break
        return done, state

    def branches(self, done: int, state: State) -> Iterator[tuple[int, State]]:
        """Yields the result of each write that can come next, the most probable one first."""
        for index in self._candidates(done):
            if _has_bit(self._reads, index):
                continue
            op = self.operations[index]
            for after in op.apply(state):
                if (op.is_definite or after != state) and self._is_in_order(state, after):
                    yield done | 1 << index, after

    def _is_in_order(self, state: State, after: State) -> bool:
        """Returns whether the older neighbours of the version that a write has added, if any, already exist."""
        if len(after) <= len(state):
            return True
        ids = {version.version_id for version in state}
        return ids.issuperset(self._older.get(after[0].version_id, ()))

    def _candidates(self, done: int) -> list[int]:
        """Returns the remaining operations that no other remaining operation must precede."""
        return [
            index
            for index in self._open_at(_first_missing(done))
            if not _has_bit(done, index) and not self._after.get(index, 0) & ~done
        ]

    def _find_open(self, first: int) -> Sequence[int]:
        """Returns the operations from `first` on that started before it ended."""
        operations = self.operations
        end = operations[first].end
        return [index for index in range(first, len(operations)) if operations[index].start <= end]


def _older_neighbours(operations: Iterable[KeyOperation]) -> Mapping[str, set[str]]:
    """Maps each version id to the ids that some listing shows directly below it."""
    older: dict[str, set[str]] = defaultdict(set)
    for op in operations:
        if isinstance(op, ListedVersions):
            for newer, below in pairwise(name for name, _ in op.entries if name != NULL):
                older[newer].add(below)
    return older


def _deadline(operation: KeyOperation) -> float:
    return operation.end if operation.is_definite else math.inf


def _has_bit(bitmap: int, index: int) -> bool:
    return bool(bitmap >> index & 1)


def _first_missing(done: int) -> int:
    """Returns the index of the lowest bit that is not set."""
    return (~done & (done + 1)).bit_length() - 1
