"""Remembers how far an import has come. Everything here blocks.

Each volume has a copy of the record, because a second import would bring back what clients have deleted.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from cluster.engine.local.directory_calls import call_for_directories
from cluster.layout.document import Layout
from cluster.state.directory import HIDDEN_HOME
from cluster.state.durable_files import write_private

_FILE = f"{HIDDEN_HOME}/import.json"
REPORT_FILE = f"{HIDDEN_HOME}/import-report.jsonl"  # in the first volume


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


_decoder = msgspec.json.Decoder(ImportRecord)


def lineage_of(layout: Layout) -> list[str]:
    """Returns the ids of a store and of those from which it was forked, its own first."""
    return [one.hex() for one in (layout.cluster, *layout.ancestors)]


def read_import_record(volumes: Sequence[Path], clusters: Collection[str]) -> ImportRecord | None:
    """Returns the newest readable record that belongs to one of these stores."""
    copies = call_for_directories(_read_copy, volumes).values()
    own = (copy for copy in copies if copy is not None and copy.cluster in clusters)
    return max(own, key=lambda copy: copy.sequence, default=None)


def write_import_record(volumes: Sequence[Path], record: ImportRecord) -> None:
    """Stores the record durably in each volume that lacks it. Raises OSError."""
    for volume in volumes:
        if _read_copy(volume) != record:
            write_private(volume / _FILE, msgspec.json.encode(record))


def spread_import_record(volumes: Sequence[Path], record: ImportRecord) -> None:
    """Like `write_import_record`, but skips the disks that fail, hang or are full."""

    def write(volume: Path) -> None:
        with suppress(OSError):
            write_import_record([volume], record)

    call_for_directories(write, volumes)


def _read_copy(volume: Path) -> ImportRecord | None:
    try:
        return _decoder.decode((volume / _FILE).read_bytes())
    except (OSError, msgspec.DecodeError, UnicodeDecodeError):
        return None
