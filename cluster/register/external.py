"""The two mutations of an import in place (ADR 117), whose versions are *external* until their data has been moved."""

import msgspec
from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.register.records import KeyState, Version
from cluster.register.spill import spill_when_long
from cluster.register.tiering import LocalData


class ImportVersions(msgspec.Struct, frozen=True, kw_only=True):
    """Gives a key that has never been written all the versions that it has in another store (I41).

    Attributes:
        versions: Newest first, with distinct version ballots from the proposer's clock.
        until_ms: The mutation has no effect after this hybrid time. By then the key may have been imported, deleted and
            purged, and would look new again.
    """

    versions: tuple[Version, ...]
    until_ms: int


class AdoptData(msgspec.Struct, frozen=True, kw_only=True):
    """Makes the external version with this ballot an ordinary one, whose data is `local`.

    It has no effect after the hybrid time `until_ms`, when the data may have been collected as unreferenced (I7). The
    parts of a long list must have an `intro` above the version ballot.
    """

    version_ballot: Ballot
    local: LocalData
    until_ms: int


def was_written(state: KeyState) -> bool:
    """Returns whether a register has been written, and not purged since. Every write leaves an entry in the op ring."""
    return bool(state.ring)


def apply_external(
    mutation: ImportVersions | AdoptData, base: KeyState, ballot: Ballot
) -> KeyState | None:
    """Returns the state after a mutation is applied to `base` at `ballot`, or None if it no longer applies.

    That is so after its deadline, if the key to import has been written, or if the version to adopt is gone or no
    longer external.
    """
    if ballot.hlc > mutation.until_ms:
        return None
    if isinstance(mutation, ImportVersions):
        return None if was_written(base) else spill_when_long(KeyState(mutation.versions), ballot)
    old = next(
        (version for version in base.versions if version.version_ballot == mutation.version_ballot),
        None,
    )
    if old is None or old.external is None:
        return None
    parts = tuple(replace(part, intro=ballot) for part in mutation.local.parts)
    new = replace(old, external=None, body=mutation.local.body, parts=parts)
    return replace(
        base, versions=tuple(new if version is old else version for version in base.versions)
    )
