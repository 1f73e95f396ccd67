"""Names the objects that cannot be read, and the background work that cannot end because of them."""

import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress

import trio
from msgspec.structs import replace

from cluster.admin.api.healing import HeldUpWork, UnreadableObject
from cluster.admin.api.status import ClusterStatus, MoveInfo
from cluster.admin.code_status import STUCK_OBJECTS
from cluster.base.errors import ClusterError
from cluster.healing.recoding.bodies import is_outdated
from cluster.healing.repair.lost_data import LostData, find_lost_data, find_lost_rows
from cluster.healing.row_repair import Copier
from cluster.healing.settings import HealingSettings
from cluster.layout.document import Layout
from cluster.layout.names import name_of
from cluster.layout.partitions import KeySpace
from cluster.node.core import Core
from cluster.register.keys import BUCKET_ID_BYTES, bucket_of, is_part, number_of_part, part_upload
from cluster.register.version_ids import version_text
from cluster.topology.changes.positions import placed_drives
from cluster.topology.stopping import drives_on

_MAX_UNREADABLE = 100
_MAX_WARNINGS = 3
_MAX_NAMED_DRIVES = 4
_WORK = {"move": "the move of data", "code change": "the change of the code"}


async def find_unreadable(
    core: Core, seconds: float, *, with_shards: bool
) -> tuple[list[UnreadableObject], bool]:
    """Searches the corrupt rows, and the repair queues if `with_shards` is set, for at most 100 unreadable objects.

    Returns the objects, first those that hold up background work, and whether they are all. There may be more if the
    search has reached that limit or `seconds`, or has lacked a quorum.
    """
    lost: list[LostData] = []
    bucket_names: dict[bytes, str] = {}
    is_complete = False
    with trio.move_on_after(seconds), suppress(ClusterError):
        copier = Copier(core.registers, KeySpace.OBJECTS, HealingSettings())
        with trio.move_on_after(seconds / 3):  # a hung drive must not use up the time
            await find_lost_rows(copier, _MAX_UNREADABLE, lost)
        if with_shards:
            await find_lost_data(copier, core.layout_drives.drives_of, _MAX_UNREADABLE, lost)
        is_complete = len(lost) < _MAX_UNREADABLE
    if lost:
        with trio.move_on_after(seconds), suppress(ClusterError):
            bucket_names = {
                bucket.bucket_id: bucket.name for bucket in await core.store.list_buckets()
            }
    distinct = {(data.row, data.version and data.version.version_ballot): data for data in lost}
    objects = [_describe(core.layout, bucket_names, data) for data in distinct.values()]
    objects.sort(
        key=lambda unreadable: (not unreadable.holds_up, unreadable.bucket, unreadable.key)
    )
    return objects, is_complete


def _describe(
    layout: Layout, bucket_names: Mapping[bytes, str], lost: LostData
) -> UnreadableObject:
    described = UnreadableObject(
        bucket=bucket_names.get(bucket_of(lost.row), bucket_of(lost.row).hex()),
        key=lost.owner[BUCKET_ID_BYTES + 1 :].decode(errors="replace"),
        shards=lost.shards,
        needed=1 if lost.part is None else lost.part.k,
        metadata=lost.version is None,
        holds_up=_find_held_up(layout, lost),
    )
    if is_part(lost.row):
        return replace(
            described, upload_id=part_upload(lost.row).hex(), part=number_of_part(lost.row)
        )
    if lost.version is None:
        return described
    version_id = version_text(lost.version.version_id)
    return replace(described, version_id=version_id, only_in_snapshots=bool(lost.version.ended))


def _find_held_up(layout: Layout, lost: LostData) -> list[HeldUpWork]:
    """Returns the kinds of background work that cannot end while this data is unreadable."""
    partition = layout.find_partition(lost.partition)
    work = list[HeldUpWork]()
    if partition is None:
        return work
    if not all(position.is_settled for position in partition.positions):
        work.append("move")
    has_former_code = lost.part is not None and is_outdated(layout, lost.part)
    if layout.code_change is not None and (has_former_code or not partition.is_settled):
        work.append("code change")
    return work


def name_absent_drives(core: Core) -> list[str]:
    """Returns the names of the drives that hold data and do not answer, but would be used again if they returned."""
    layout = core.layout
    drives = core.layout_drives
    gone = {*drives.find_dropped(), *layout.given_up, *drives_on(layout, layout.revoked)}
    absent = (drives.find_down() & placed_drives(layout)) - gone
    return [
        f"drive {ref.drive.hex()[:8]} of node {name_of(layout, ref.node)}"
        for ref in layout.all_drives()
        if ref.drive in absent
    ]


def with_unreadable(
    status: ClusterStatus, objects: Sequence[UnreadableObject], absent_drives: Sequence[str]
) -> ClusterStatus:
    """Returns a status that names these objects, and predicts no end for the work that they hold up. Pure.

    It advises giving an object up only if there are no `absent_drives` to bring back.
    """

    def hold(progress: MoveInfo, work: HeldUpWork) -> MoveInfo:
        """Returns the progress without an expected end, and with the reason, if an object holds up this work."""
        first = next((unreadable for unreadable in objects if work in unreadable.holds_up), None)
        if first is None:
            return progress
        reason = f"{_name(first)} is unreadable: see `storectl heal status`"
        is_specific = progress.waits_because not in {"", STUCK_OBJECTS}
        return replace(
            progress,
            seconds_left=None,
            waits_because=progress.waits_because if is_specific else reason,
        )

    change = status.code_change
    warnings = [_warn(unreadable, absent_drives) for unreadable in objects[:_MAX_WARNINGS]]
    return replace(
        status,
        warnings=[*status.warnings, *warnings],
        moves=status.moves and hold(status.moves, "move"),
        code_change=change and replace(change, progress=hold(change.progress, "code change")),
    )


def _name(unreadable: UnreadableObject) -> str:
    """Returns the quoted bucket and key. Clients choose the keys, so control characters are escaped."""
    name = repr(f"{unreadable.bucket}/{unreadable.key}")
    return f"{name} in a snapshot" if unreadable.only_in_snapshots else name


def _warn(unreadable: UnreadableObject, absent_drives: Sequence[str]) -> str:
    work = " and ".join(_WORK[kind] for kind in unreadable.holds_up)
    effect = f", so {work} cannot end" if work else ""
    if absent_drives:
        named = ", ".join(absent_drives[:_MAX_NAMED_DRIVES])
        others = ", and others" if len(absent_drives) > _MAX_NAMED_DRIVES else ""
        return (
            f"{_name(unreadable)} is unreadable{effect}. Bring back the drives that may have it: {named}{others}. "
            "Only if they are permanently lost, see `storectl heal status`"
        )
    is_safe_in_command = unreadable.key.isprintable() and not unreadable.key.startswith("-")
    key = shlex.quote(unreadable.key) if is_safe_in_command else "KEY"
    return (
        f"{_name(unreadable)} is unreadable{effect}. If no drive that has it can return, run "
        f"`storectl heal give-up {unreadable.bucket} {key} {unreadable.options}`"
    )
