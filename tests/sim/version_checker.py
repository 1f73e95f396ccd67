"""What the simulator knows about versions beyond the linearizability checker of `storectl chaos`.

That is the versioning modes which a write may have met, and the stamps: they fall within a listing, a version's id is
its version ballot, and neither ever changes.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Any

import attrs

from cli.chaos.versions.checker import find_violation
from cli.chaos.versions.model import MARKER, KeyOperation, Put
from cluster.objects.model import Version, Versioning
from s3.protocol.version_ids import NULL, version_text
from tests.sim.checkers import ViolationError


@attrs.define
class ModeChange:
    """The bucket's mode: asked for, and acknowledged (math.inf: it was not)."""

    mode: Versioning
    called: float
    acknowledged: float = math.inf


def modes_of(op: KeyOperation, changes: Sequence[ModeChange]) -> frozenset[Versioning]:
    """The modes that a write may follow: none that a later change had ended before the write began.

    A write whose outcome is unknown follows the bucket for as long as it may still take effect.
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
    """What every sight of a version says of it, for good: the stamp and the id of a value."""

    known: dict[tuple[bytes, Any], tuple[object, str]] = attrs.field(factory=dict)

    def note(self, key: bytes, value: Any, version: Version) -> str:
        """The version's id. Raises ViolationError where it was seen under another, or with another stamp."""
        version_id = version_text(version.version_id)
        if version_id not in {NULL, version.version_ballot.pack().hex()}:
            raise ViolationError(f"{key!r}: {version_id} is not its version ballot")
        name = (key, value if value != MARKER else version.version_ballot)
        known = self.known.setdefault(name, (version.version_ballot, version_id))
        if known != (version.version_ballot, version_id):
            raise ViolationError(f"{key!r}: {value} has become another version: {known}")
        return version_id

    def note_all(self, key: bytes, rows: Sequence[tuple[Any, Version, bool]]) -> list[Any]:
        """A listing of one key: (value, version, is latest), newest first. Raises ViolationError."""
        stamps = [version.version_ballot for _, version, _ in rows]
        if stamps != sorted(set(stamps), reverse=True):
            raise ViolationError(f"{key!r}: versions out of order: {stamps}")
        if [latest for _, _, latest in rows] != [at == 0 for at in range(len(rows))]:
            raise ViolationError(f"{key!r}: the wrong version is called the latest")
        return [(self.note(key, value, version), value) for value, version, _ in rows]


def check_versions(
    history: Mapping[bytes, Sequence[KeyOperation]], changes: Sequence[ModeChange]
) -> None:
    """Raises ViolationError with the history of the first key that no order explains."""
    for key, operations in history.items():
        for op in operations:
            if isinstance(op, Put):
                op.modes = modes_of(op, changes)
        if (violation := find_violation(operations)) is not None:
            lines = "\n".join(f"  {op}" for op in operations)
            raise ViolationError(f"{key!r}: {violation}:\n{lines}")
