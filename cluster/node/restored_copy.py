"""Finishes the restore of a file copy of a running store of one drive, before clients are served (ADR 110).

The index is one state of the store, but the files of some objects may be missing. They were written or deleted while
the copy was made, or the restore has not ended. Their records stay, so that the objects serve when the files arrive.
The exceptions are the versions that were never copied, and hide one to which their key has fallen back.
"""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import apsw
import msgspec
import trio

from cluster.base.errors import NotFoundError, PreconditionError, UnavailableError
from cluster.base.ids import BucketId, RowKey
from cluster.base.supervision import run_for_each
from cluster.drive_lifecycle.slots import DriveSlots
from cluster.drives.drive import DriveError
from cluster.engine.index.rows import HeadRow
from cluster.engine.local.drive import LocalDrive
from cluster.engine.local.index_damage.journal.copied_shards import CopiedShards
from cluster.engine.local.index_damage.journal.fallback import (
    FALLBACKS_FILE,
    Fallback,
    read_fallbacks,
)
from cluster.engine.local.index_damage.journal_tasks import JOURNAL_PENDING
from cluster.node.core import Core
from cluster.objects.model import BucketSummary
from cluster.register.changes import Cause
from cluster.register.keys import (
    bucket_of,
    is_part,
    number_of_part,
    object_key,
    owner_row,
)
from cluster.register.mutations import AttributesAre
from cluster.register.records import Version

MISSING_OBJECTS_FILE = "missing-objects.jsonl"
OLDER_OBJECTS_FILE = "older-objects.jsonl"
_DELETIONS_AT_ONCE = 32
_JOURNAL_SECONDS = 10.0
_POLL_SECONDS = 0.01


class RecoveredFromCopy(msgspec.Struct, frozen=True):
    """Event: the store was restored from a file copy that was made while it ran, or looks as if it was."""

    as_of_ms: int  # the wall time of the state that the copy has
    missing: int  # the versions and parts that cannot be read, because their files are missing
    older: int  # the keys that have fallen back to an older version
    set_aside: int  # the shard files of later objects
    message: str


async def finish_restore(core: Core, slots: DriveSlots) -> RecoveredFromCopy | None:
    """Finishes the restore if the node's only drive is a file copy of a running store, and returns what was lost.

    For any other store it does nothing, and returns None. It can be repeated. Raises UnavailableError.
    """
    drive = slots.drives[0] if len(slots.drives) == 1 else None
    if not isinstance(drive, LocalDrive) or not drive.directory.restored_ms:
        return None
    as_of_ms = drive.directory.restored_ms
    root = drive.directory.root
    try:
        buckets = {bucket.bucket_id: bucket for bucket in await core.store.list_buckets()}
        fallbacks = await core.runtime.offload(partial(read_fallbacks, root))
        missing = await _settle_missing(core, drive, buckets, fallbacks)
        newer = await drive.examine_copy(partial(CopiedShards.set_aside_newer, as_of_ms=as_of_ms))
        await slots.store_watermarks()  # those of the copy may be ahead of its index
        if slots.state_problem:
            raise UnavailableError(f"the state directory cannot be written: {slots.state_problem}")
        older = await core.runtime.offload(partial(_report_older, root, buckets, fallbacks))
        await drive.end_restore()
    except (OSError, apsw.Error, DriveError) as error:
        raise UnavailableError(
            f"the restored copy in {root} cannot be examined: {error}"
        ) from error
    message = _describe(root, as_of_ms, missing, newer, is_proved=bool(missing or older))
    if older:
        message += (
            f". {older:,} keys have an older version because the copy lacks the data of their latest: "
            f"see {root / OLDER_OBJECTS_FILE}"
        )
    event = RecoveredFromCopy(as_of_ms, missing, older, newer, message)
    core.runtime.emit(event)
    return event


def find_journal_problem(slots: DriveSlots) -> str:
    """Returns why a store of one drive has no current journal, or ""."""
    drives = (drive for drive in slots.drives if isinstance(drive, LocalDrive))
    return next(filter(None, (drive.journal.problem for drive in drives)), "")


def has_unlisted_drive(slots: DriveSlots) -> bool:
    """Returns whether the node of a store of one drive has another drive, so that no start uses a restored journal."""
    drives = (drive for drive in slots.drives if isinstance(drive, LocalDrive))
    return len(slots.drives) > 1 and any(drive.directory.journal.is_wanted for drive in drives)


async def wait_for_journal(slots: DriveSlots) -> None:
    """Waits up to ten seconds for a first journal, so that a small store can be copied as soon as it serves."""
    for drive in slots.drives:
        if isinstance(drive, LocalDrive):
            drive.journal.wake()
    with trio.move_on_after(_JOURNAL_SECONDS):
        while find_journal_problem(slots) == JOURNAL_PENDING:  # noqa: ASYNC110 - drives come and go
            await trio.sleep(_POLL_SECONDS)


async def _settle_missing(
    core: Core,
    drive: LocalDrive,
    buckets: Mapping[BucketId, BucketSummary],
    fallbacks: Sequence[Fallback],
) -> int:
    """Reports the versions and parts without files, completes the fallbacks, and returns how many of them stay."""
    of_buckets = (one for one in fallbacks if bucket_of(RowKey(one.row)) in buckets)
    lost = {(fallback.row, ballot) for fallback in of_buckets for ballot in fallback.lost}
    to_delete: list[tuple[HeadRow, Version]] = []

    async def delete(found: tuple[HeadRow, Version]) -> None:
        head, version = found
        with suppress(NotFoundError, PreconditionError):
            await core.store.delete(
                await core.store.get_bucket(buckets[bucket_of(head.row)].name),
                object_key(owner_row(head.row)),
                (
                    AttributesAre(
                        version_ballot=version.version_ballot, attributes=version.attributes
                    ),
                ),
                version_id=version.version_id or b"",
                cause=Cause("delete"),
            )

    count = 0
    cursor: RowKey | None = RowKey(b"")
    while cursor is not None:
        find = partial(CopiedShards.find_without_data, start=cursor)
        without_data, cursor = await drive.examine_copy(find)
        lines = []
        for head, version, shards in without_data:
            is_lost = (owner_row(head.row), version.version_ballot.pack()) in lost
            if is_lost and not version.ended:  # a kept version stays as long as its snapshots
                to_delete.append((head, version))
            else:
                drive.queue_missing(shards)
            if bucket_of(head.row) in buckets:
                lines.append(_format_line(buckets, head, version))
        report = drive.directory.root / MISSING_OBJECTS_FILE
        await core.runtime.offload(partial(_append, report, lines))
        count += len(lines)
    await run_for_each(to_delete, delete, _DELETIONS_AT_ONCE)
    return count - len(to_delete)


def _format_line(
    buckets: Mapping[BucketId, BucketSummary], head: HeadRow, version: Version
) -> bytes:
    """Returns the line of JSON that stands for a missing version or part in the report."""
    return msgspec.json.encode(
        {
            "bucket": buckets[bucket_of(head.row)].name,
            "key": object_key(owner_row(head.row)).decode(errors="replace"),
            "part": number_of_part(head.row) if is_part(head.row) else None,
            "modified": _format_time(version.mtime_ms),
            "etag": version.etag,
            "only_in_snapshots": bool(version.ended),
        }
    )


def _report_older(
    root: Path, buckets: Mapping[BucketId, BucketSummary], fallbacks: Sequence[Fallback]
) -> int:
    """Reports the keys that the drive has set back to an older version, and returns their number. Blocking."""
    lines = []
    for fallback in fallbacks:
        row = RowKey(fallback.row)
        if bucket := buckets.get(bucket_of(row)):
            line = {
                "bucket": bucket.name,
                "key": object_key(row).decode(errors="replace"),
                "modified": _format_time(fallback.mtime_ms),
                "etag": fallback.etag,
                "lost_modified": _format_time(fallback.lost_mtime_ms),
            }
            lines.append(msgspec.json.encode(line))
    _append(root / OLDER_OBJECTS_FILE, lines)
    (root / FALLBACKS_FILE).unlink(missing_ok=True)
    return len(lines)


def _append(path: Path, lines: Sequence[bytes]) -> None:
    if not lines:
        return
    with path.open("ab") as report:
        report.write(b"\n".join(lines) + b"\n")
        report.flush()
        os.fsync(report.fileno())


def _describe(root: Path, as_of_ms: int, missing: int, set_aside: int, *, is_proved: bool) -> str:
    """Returns the message for the operator, given the numbers of unreadable versions, and of later files.

    Only missing data proves a copy. A restore in place otherwise leaves the same traces as a crash and a `chown -R`.
    """
    loss = (
        f"changes after {_format_time(as_of_ms)} are missing, so access keys that were revoked since then are valid "
        "again"
    )
    if is_proved:
        text = f"the store was recovered from a copy that was made while it ran, and {loss}"
    else:
        text = (
            "the store was not stopped cleanly, and its files were restored, or their owner or mode was set. In the "
            f"second case, nothing is lost. If they were restored, {loss}"
        )
    if missing:
        text += (
            f". {missing:,} objects or parts cannot be read because their files are missing: see "
            f"{root / MISSING_OBJECTS_FILE}. If the restore has not ended, stop the node, and repeat the restore. "
            "Otherwise upload them again, or delete them"
        )
    if set_aside:
        text += (
            f". {set_aside:,} files of unfinished or later uploads were moved to {root / 'damaged'}, "
            "which you can salvage or delete"
        )
    return text


def _format_time(wall_ms: int) -> str:
    return f"{datetime.fromtimestamp(wall_ms // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}"
