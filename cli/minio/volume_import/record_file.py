"""The file import.json, which a store has in each volume if it does not depend on MinIO's files there.

Version 1.2 wrote it when it had copied them, because it had no register for an import. It is also written
if the operator chooses to ignore files that the store never imported. Everything here blocks.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.layout.document import Layout
from cluster.objects.import_state import ImportPhase, ImportState
from cluster.state.directory import HIDDEN_HOME
from cluster.state.durable_files import write_private

_FILE = f"{HIDDEN_HOME}/import.json"


class ImportRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The state of an import; see docs/formats/state-directory.md.

    Attributes:
        cluster: The id of the store that has imported, in hexadecimal.
        sequence: Among copies that differ, the one with the highest number applies.
        fingerprint: That of MinIO's objects, settings and identities.
        activity: What `read_activity` returned before the fingerprint was computed.
        is_complete: Clients may have been served, so nothing must be imported any more.
        gaps: The number of losses that the operator has accepted.
        has_ignored_changes: The operator has accepted that MinIO has changed its data since the import.
    """

    cluster: str
    sequence: int = 0
    fingerprint: str
    activity: frozenset[int] = frozenset()
    is_complete: bool = False
    gaps: int = 0
    has_ignored_changes: bool = False

    def as_state(self, *, is_copied: bool) -> ImportState:
        """Returns the state for which a complete record stands."""
        return ImportState(
            phase=ImportPhase.RESTING,
            fingerprint=self.fingerprint,
            activity=self.activity,
            accepted_gaps=self.gaps,
            has_ignored_changes=self.has_ignored_changes,
            is_copied=is_copied,
        )

    def following(self, state: ImportState) -> ImportRecord:
        """Returns the record with what it can hold of a later state."""
        changed = replace(
            self,
            fingerprint=state.fingerprint,
            activity=state.activity,
            has_ignored_changes=state.has_ignored_changes,
        )
        return self if changed == self else replace(changed, sequence=self.sequence + 1)


_decoder = msgspec.json.Decoder(ImportRecord)


def lineage_of(layout: Layout) -> list[str]:
    """Returns the ids of a store and of those from which it was forked, its own first."""
    return [cluster.hex() for cluster in (layout.cluster, *layout.ancestors)]


def read_import_record(volumes: Sequence[Path], clusters: Collection[str]) -> ImportRecord | None:
    """Returns the newest readable record that belongs to one of these stores."""
    copies = call_for_directories(_read_copy, volumes).values()
    own = (copy for copy in copies if copy is not None and copy.cluster in clusters)
    return max(own, key=lambda copy: copy.sequence, default=None)


def spread_import_record(volumes: Sequence[Path], record: ImportRecord) -> None:
    """Stores the record durably in each volume that lacks it, but skips the disks that fail, hang or are full."""

    def write(volume: Path) -> None:
        with suppress(OSError):
            if _read_copy(volume) != record:
                write_private(volume / _FILE, msgspec.json.encode(record))

    call_for_directories(write, volumes)


def _read_copy(volume: Path) -> ImportRecord | None:
    try:
        return _decoder.decode((volume / _FILE).read_bytes())
    except OSError, msgspec.DecodeError, UnicodeDecodeError:
        return None
