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
    seen: dict[tuple[str, Hashable], dict[str, None]] = defaultdict(dict)  # ordered sets of ids
    has_content: dict[str, bool] = defaultdict(bool)  # whether any response showed it
    for operation in history:
        for version_id, fields in operation.sightings() if operation.is_definite else ():
            has_content[version_id] |= "content" in fields
            for field in fields.items():
                seen[field][version_id] = None
    claimed = {NULL, *(name for op in history if isinstance(op, Put) for name in op.version_ids)}
    unidentified = [name for name, is_shown in has_content.items() if not is_shown]
    prepared: list[KeyOperation] = []
    for op in history:
        if op.outcome is Outcome.FAILED or (
            isinstance(op, Read | ListedVersions) and not op.is_definite
        ):
            continue
        if isinstance(op, Put) and not op.version_ids:
            unclaimed = [
                n for n in (*seen["content", op.content], *unidentified) if n not in claimed
            ]
            prepared.append(attrs.evolve(op, version_ids=[*unclaimed, NULL]))
        elif isinstance(op, Update) and not op.is_definite and op.attribute in {"tags", "acl"}:
            # Unlike a lock, these attributes have no effect on other operations.
            ids = [n for n in seen[op.attribute, op.value] if op.is_current or n in op.version_ids]
            prepared.append(attrs.evolve(op, version_ids=ids))
        else:
            prepared.append(op)
    return prepared


class _Search:
    """The steps of a search. Operations are sorted by end time, and `done` is a bitmap of the linearized ones."""

    def __init__(self, operations: Sequence[KeyOperation]) -> None:
        self.operations = sorted(operations, key=lambda op: (_deadline(op), op.start))
        self._definite = (1 << sum(op.is_definite for op in operations)) - 1
        self._open_at = functools.cache(self._find_open)
        self._older = _older_neighbours(operations)
        witnesses: dict[str, int] = defaultdict(int)
        self._reads = self._conditional = 0
        for at, op in enumerate(self.operations):
            if isinstance(op, Read | ListedVersions) or op.outcome is Outcome.REFUSED:
                self._reads |= 1 << at
            if isinstance(op, Put) and op.if_absent:
                self._conditional |= 1 << at
            for version_id, _ in op.sightings() if op.is_definite else ():
                witnesses[version_id] |= 1 << at
        self._after = {  # for an operation, the bitmap of those that it must follow
            at: witnesses[op.version_id] & ~(1 << at)
            for at, op in enumerate(self.operations)
            if isinstance(op, Remove) and op.version_id != NULL and not self._reads >> at & 1
        }
        self._removals = sum(1 << at for at in self._after)
        equals: dict[Hashable, int] = defaultdict(int)
        for at, op in enumerate(self.operations):
            if isinstance(op, Put) and not op.is_definite:
                kind = op.content, tuple(op.version_ids), op.if_absent, op.modes
                self._after[at] = equals[kind]
                equals[kind] |= 1 << at

    def is_complete(self, done: int) -> bool:
        """Returns whether all definite operations are linearized."""
        return done & self._definite == self._definite

    def advance(self, done: int, state: State) -> tuple[int, State]:
        """Greedily linearizes all operations that cannot benefit from a later position."""
        while not self.is_complete(done):
            before = done
            # A conditional write depends on the current version without showing which one that is.
            eager = self._reads | (0 if self._conditional & ~done else self._removals)
            for at in self._candidates(done):
                if eager >> at & 1:
                    after = next(self.operations[at].apply(state), None)
                    if after is not None:
                        done = done | 1 << at
                        state = after
            if done == before:
                break
        return done, state

    def branches(self, done: int, state: State) -> Iterator[tuple[int, State]]:
        """Yields the result of each write that can come next, the most probable one first."""
        for at in self._candidates(done):
            op = self.operations[at]
            for after in op.apply(state) if not self._reads >> at & 1 else ():
                if (op.is_definite or after != state) and self._is_in_order(state, after):
                    yield done | 1 << at, after

    def _is_in_order(self, state: State, after: State) -> bool:
        """Returns whether the older neighbours of the version that a write has added, if any, already exist."""
        if len(after) <= len(state):
            return True
        ids = {version.version_id for version in state}
        return ids.issuperset(self._older.get(after[0].version_id, ()))

    def _candidates(self, done: int) -> list[int]:
        """Returns the remaining operations that no other remaining operation must precede."""
        return [
            at
            for at in self._open_at(_first_missing(done))
            if not done >> at & 1 and not self._after.get(at, 0) & ~done
        ]

    def _find_open(self, first: int) -> Sequence[int]:
        """Returns the operations from `first` on that started before it ended."""
        operations = self.operations
        end = self.operations[first].end
        return [at for at in range(first, len(operations)) if operations[at].start <= end]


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


def _first_missing(done: int) -> int:
    return (~done & (done + 1)).bit_length() - 1
