"""What an import logs and measures, and the file with its findings."""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import msgspec

from cli.migrate.output import describe_subject
from cli.migrate.report import MigrationReport
from cluster.base.meters import GaugeMeter
from cluster.state.directory import HIDDEN_HOME

REPORT_FILE = f"{HIDDEN_HOME}/import-report.jsonl"  # in the first volume
_MAX_REPORT_BYTES = 4 << 20  # it must not take the space that the records need

IMPORTED_KEYS = GaugeMeter(
    "minio_import_keys",
    "The keys in MinIO's volumes that the sweep has given records (imported), or whose files were removed (moved).",
    "state",
    is_summed=False,
)
IMPORT_GAPS = GaugeMeter(
    "minio_import_gaps",
    "The versions in MinIO's volumes that the sweep could not read.",
    is_summed=False,
)


class MinioImportProgress(msgspec.Struct, frozen=True):
    """Event: what the import is doing, in the words of the status."""

    step: str


class MinioImportStalled(msgspec.Struct, frozen=True):
    """Event: the import cannot go on, and tries again by itself. It is published once for each reason."""

    reason: str


class MinioImportFinding(msgspec.Struct, frozen=True):
    """Event: something was not carried over (`is_gap`), or works differently than it did on MinIO."""

    is_gap: bool
    count: int
    reason: str
    examples: str


class MinioImported(msgspec.Struct, frozen=True):
    """Event: all keys have their records."""

    buckets: int
    versions: int
    bytes: int
    gaps: int
    report: str


class MinioFilesRemain(msgspec.Struct, frozen=True):
    """Event: the volumes still hold MinIO's files."""

    advice: str


class MinioFilesRemoved(msgspec.Struct, frozen=True):
    """Event: the import has ended."""

    keys: int


def describe_findings(report: MigrationReport) -> Iterable[MinioImportFinding]:
    """Yields an event for each kind of finding, the gaps last."""
    for group in sorted(report.groups.values(), key=lambda group: group.is_loss):
        examples = ", ".join(map(describe_subject, group.examples))
        yield MinioImportFinding(group.is_loss, group.count, group.reason, examples)


def append_to_report(volume: Path, lines: bytes, *, begins: bool = False) -> None:
    """Adds findings to the report as far as it has space. It blocks."""
    flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW
    with suppress(OSError):  # the log has the findings, too
        if begins:
            (volume / REPORT_FILE).unlink(missing_ok=True)
        with os.fdopen(os.open(volume / REPORT_FILE, flags, 0o600), "ab") as file:
            if file.tell() < _MAX_REPORT_BYTES:
                file.write(lines)
