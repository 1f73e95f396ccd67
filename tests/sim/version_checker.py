"""Checks of versions that go beyond the linearizability checker of `storectl chaos`.

They determine the versioning modes that a write may have seen. They also check that version ballots
descend within a listing, that a version's id is its ballot, and that neither changes.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Any

import attrs

from cli.chaos.versions.checker import find_violation
from cli.chaos.versions.model import MARKER, KeyOperation, Put
from cluster.objects.model import NULL, Version, Versioning, version_text
from tests.support.sim.checkers import ViolationError


@attrs.define
class ModeChange:
    """A change of the versioning mode. `acknowledged` is math.inf unless it was acknowledged."""

    mode: Versioning
    called: float
    acknowledged: float = math.inf


def modes_of(op: KeyOperation, changes: Sequence[ModeChange]) -> frozenset[Versioning]:
    """Returns the versioning modes that may have been in force during a write.

    A write whose outcome is unknown may take effect under any later mode as well.
    """
    end = op.end if op.is_definite else math.inf
    return frozenset(
        change.mode
        for at, change in enumerate(changes)
        if change.called <= end
        and not any(later.acknowledged < op.start for later in changes[at + 1 :])
    )


@attrs.define
class Observations:
    """The version ballot and the id with which each value was first seen."""

    known: dict[tuple[bytes, Any], tuple[object, str]] = attrs.field(factory=dict)

    def note(self, key: bytes, value: Any, version: Version) -> str:
        """Returns a version's id. Raises ViolationError if its id or its ballot has changed."""
        version_id = version_text(version.version_id)
        if version_id not in {NULL, version.version_ballot.pack().hex()}:
            raise ViolationError(f"{key!r}: {version_id} is not its version ballot")
        name = (key, value if value != MARKER else version.version_ballot)
        known = self.known.setdefault(name, (version.version_ballot, version_id))
        if known != (version.version_ballot, version_id):
            raise ViolationError(f"{key!r}: {value} has become another version: {known}")
        return version_id

    def note_all(self, key: bytes, rows: Sequence[tuple[Any, Version, bool]]) -> list[Any]:
        """Checks the listing of one key, and returns its pairs of version id and value.

        `rows` are (value, version, is latest), newest first. Raises ViolationError.
        """
        stamps = [version.version_ballot for _, version, _ in rows]
        if stamps != sorted(set(stamps), reverse=True):
            raise ViolationError(f"{key!r}: versions out of order: {stamps}")
        if [latest for _, _, latest in rows] != [at == 0 for at in range(len(rows))]:
            raise ViolationError(f"{key!r}: the wrong version is called the latest")
        return [(self.note(key, value, version), value) for value, version, _ in rows]


def check_versions(
    history: Mapping[bytes, Sequence[KeyOperation]], changes: Sequence[ModeChange]
) -> None:
    """Raises ViolationError with the first history of a key that is not linearizable."""
    for key, operations in history.items():
        for op in operations:
            if isinstance(op, Put):
                op.modes = modes_of(op, changes)
        if (violation := find_violation(operations)) is not None:
            lines = "\n".join(f"  {op}" for op in operations)
            raise ViolationError(f"{key!r}: {violation}:\n{lines}")
