"""Says what the drives have yet to do before the fault tolerance and the repair queue are known. Pure."""

from collections.abc import Sequence

from cluster.base.ids import DriveId
from cluster.drives.drive import ANSWERING, DriveStatus
from cluster.layout.document import Layout
from cluster.layout.names import name_of
from cluster.topology.remaining import count_missing_shards

_MAX_NAMED_DRIVES = 2  # for each kind of work


def describe_pending_work(layout: Layout, statuses: Sequence[DriveStatus]) -> str:
    """Returns the drives and their work, as a phrase that can follow "waiting for", or "" if there is none."""
    hosts = {ref.drive: ref.node for ref in layout.all_drives()}
    in_use = [status for status in statuses if status.drive in hosts]
    behind = {drive for status in in_use if status.holds_hints for drive in status.backlog.behind}
    drives_by_work: dict[str, list[DriveId]] = {}
    for status, missing in zip(in_use, count_missing_shards(layout, in_use), strict=True):
        if work := _describe_work(status, missing, is_behind=status.drive in behind):
            drives_by_work.setdefault(work, []).append(status.drive)
    phrases = []
    for work, drives in drives_by_work.items():
        names = [
            f"drive {drive.hex()[:8]} of node {name_of(layout, hosts[drive])}"
            for drive in drives[:_MAX_NAMED_DRIVES]
        ]
        if len(drives) > len(names):
            names = [", ".join(names), f"{len(drives) - len(names)} more"]
        phrases.append(f"{' and '.join(names)} to {work}")
    return ", and for ".join(phrases)


def _describe_work(status: DriveStatus, missing_shards: int | None, *, is_behind: bool) -> str:
    """Returns what a drive must do first, or "". With `is_behind`, another drive holds a hint for it."""
    if status.state not in ANSWERING:
        return "return to service"
    if status.lost_ranges:
        return "restore lost metadata"
    if is_behind:
        return "catch up on missed writes"
    if missing_shards is None:
        return "report the missing shards"
    if missing_shards:
        return "rebuild missing shards"
    if status.holds_hints and not status.backlog.behind:
        return "pass on the writes that others have missed"
    return ""
