"""Handles the operations that report the health of the cluster, and of a single object."""

from collections import Counter
from collections.abc import Mapping, Sequence

from msgspec.structs import asdict, astuple, replace

from cluster.admin.api import status as api
from cluster.admin.api.healing import UnreadableObject
from cluster.admin.api.tiers import TierScrub
from cluster.admin.backlogs import describe_queues
from cluster.admin.backup_status import read_backup_ages
from cluster.admin.code_status import describe_code_change, find_code_advice
from cluster.admin.growth import read_forecast
from cluster.admin.handlers.forks import describe_fork
from cluster.admin.handlers.healing import describe_background, summarize_scrubs
from cluster.admin.handlers.nodes import describe_nodes
from cluster.admin.health_warnings import list_warnings
from cluster.admin.known_drives import describe_drives
from cluster.admin.moves import describe_moves, read_move_progress
from cluster.admin.pending_work import describe_pending_work
from cluster.admin.redundancy import has_parity
from cluster.admin.service import AdminContext, AdminOperation
from cluster.admin.snapshot_status import read_survey, with_snapshots
from cluster.admin.tier_reports import describe_tier_scrubs, find_copy_state
from cluster.admin.unreadable import find_unreadable, name_absent_drives, with_unreadable
from cluster.base.errors import NotFoundError, StorageFullError, UnavailableError
from cluster.base.ids import DriveId, RowKey
from cluster.base.supervision import run_together
from cluster.drives.drive import FULL, STAGING, VOTING, Drive, DriveError, DriveStatus
from cluster.drives.shared_space import divide_shared_space, limit_shares
from cluster.erasure.rotation import shard_positions
from cluster.healing.rebalance.progress import MoveProgress
from cluster.layout.document import Layout
from cluster.layout.partitions import Code, Partition
from cluster.layout.position_set import PositionSet
from cluster.layout.quorum import data_shards
from cluster.node.running import Node
from cluster.objects.sharing.references import read_shared_parts
from cluster.objects.tier_format import copy_name
from cluster.register.keys import object_row
from cluster.register.records import Part, decode_parts
from cluster.topology.remaining import RemainingTolerance, count_missing_shards, remaining_tolerance

_SEARCH_SECONDS = 3.0  # for unreadable objects; GetRepairStatus searches longer
_Unreadable = tuple[list[UnreadableObject], bool]  # the objects, and whether they are all


async def _get_status(context: AdminContext, _: api.GetClusterStatus) -> api.ClusterStatus:
    return await describe_cluster(context.node)


async def describe_cluster(node: Node) -> api.ClusterStatus:
    """Returns the health of the cluster as this node sees it. It needs no quorum, and takes at most twelve seconds."""
    layout = node.layout
    lag = await node.recent_writes.read_lag()
    statuses, catching_up = node.recent_writes.apply(lag, await node.core.drive_statuses())
    is_ready, reason = await node.ready()
    drives = describe_drives(node, layout, statuses)
    health = _describe_health(node, layout, statuses)
    remaining = remaining_tolerance(
        layout, statuses, can_read=_can_read(node), can_write=health.can_write
    )
    (lost, is_complete), queues, tiers, moves = await _read_registers(node, statuses, remaining)
    if remaining.read_drives is None and any(drive.lost_ranges for drive in statuses):
        is_complete = False
    status = api.ClusterStatus(
        cluster=layout.cluster.hex(),
        epoch=layout.epoch,
        code=health.code,
        codec=layout.codec,
        feature_level=layout.feature_level,
        supported_level=layout.supported_level,
        ready=is_ready,
        reason=reason,
        has_quorum=not node.core.describe_lost_quorum(),
        tolerates=api.FaultTolerance(**asdict(remaining)),
        unreadable=api.UnreadableCount(
            len(lost), not is_complete, sum(bool(unreadable.holds_up) for unreadable in lost)
        ),
        nodes=describe_nodes(node),
        sets=[health],
        drives=drives,
        missing_shards=_sum_missing_shards(layout, statuses),
        waits_for=describe_pending_work(layout, statuses),
        catching_up=catching_up,
        slow_drives=sum(drive.drive in lag.slow and drive.state in STAGING for drive in statuses),
        uploads_waiting=lag.queued,
        scrub=summarize_scrubs(drives, node.core.runtime.wall_ms()),
        background=describe_background(node.core.background.switch.settings),
        warnings=list_warnings(node, statuses, health, queues, tiers or (), moves, lag),
        fork=describe_fork(layout),
        sign_of_copy=node.core.outbound.sign_of_copy or None,
        queues=queues,
        tiers=tiers,
        moves=describe_moves(node.core, moves),
        code_change=describe_code_change(node.core, statuses, moves.recoding),
        code_advice=await find_code_advice(node.core, statuses),
        has_parity=has_parity(layout),
        forecast=await read_forecast(node, statuses),
        backups=await read_backup_ages(node.core),
    )
    status = with_snapshots(status, await read_survey(node.core), statuses)
    return with_unreadable(status, lost, name_absent_drives(node.core))


def _can_read(node: Node) -> bool:
    if node.waits is not None:
        return False
    running_import = node.running_import
    return not (node.layout.import_stage and running_import and running_import.is_unreadable)


def _sum_missing_shards(layout: Layout, statuses: Sequence[DriveStatus]) -> int | None:
    """Returns the length of all repair queues, or None if one is unknown, or hints show that some may be too short."""
    in_use = {ref.drive for ref in layout.all_drives()}
    total = 0
    for status, count in zip(statuses, count_missing_shards(layout, statuses), strict=True):
        if status.drive not in in_use:
            continue  # a failed drive that has been rebuilt on the others lacks nothing
        if count is None or status.holds_hints:
            return None
        total += count
    return total


async def _read_registers(
    node: Node, statuses: Sequence[DriveStatus], remaining: RemainingTolerance
) -> tuple[_Unreadable, api.QueueReport | None, list[TierScrub] | None, MoveProgress]:
    """Finds the parts of the status that need a quorum. They run concurrently, and each has its own time limit."""
    unreadable = (list[UnreadableObject](), False)
    queues = None
    tiers = None
    moves = MoveProgress()

    async def count_unreadable() -> None:
        nonlocal unreadable
        unreadable = await _search_unreadable(node, remaining)

    async def measure_queues() -> None:
        nonlocal queues
        queues = await describe_queues(node.core, statuses)

    async def read_tiers() -> None:
        nonlocal tiers
        tiers = await describe_tier_scrubs(node.core)

    async def read_moves() -> None:
        nonlocal moves
        moves = await read_move_progress(node.core)

    await run_together(count_unreadable, measure_queues, read_tiers, read_moves)
    return unreadable, queues, tiers, moves


async def _search_unreadable(node: Node, remaining: RemainingTolerance) -> _Unreadable:
    """Searches briefly for unreadable objects.

    The repair queues can be long, so they are searched only if too few drives are complete, or a repair fails.
    """
    if remaining.read_drives == -1:  # reads fail anyway
        return [], False
    with_shards = remaining.read_drives is None or bool(node.core.repair.count.unrepairable)
    return await find_unreadable(node.core, _SEARCH_SECONDS, with_shards=with_shards)


def _describe_health(node: Node, layout: Layout, drives: Sequence[DriveStatus]) -> api.SetHealth:
    """Describes the store by its weakest erasure set. It is full when the first of them is."""
    code = layout.code
    partitions = layout.representatives
    members = {ref.drive for ref in layout.holders}
    refusal, is_full = _find_refusal(node, partitions)
    tolerance = remaining_tolerance(
        layout, drives, objects_only=True, can_read=_can_read(node), can_write=not refusal
    )
    # One object may use all the free space of a shared file system. In the long run, its drives divide that space.
    with_whole_space = {drive.drive: drive for drive in drives}
    shares = divide_shared_space([drive for drive in drives if drive.drive in members])
    shares = limit_shares(shares, {entry.drive: entry.capacity for entry in layout.drives})
    with_divided_space = {drive.drive: drive for drive in shares}
    loads = _find_loads(layout)
    return api.SetHealth(
        code=str(code),
        drives=len(members),
        voting=sum(drive.drive in members and drive.state in VOTING for drive in drives),
        can_write=not refusal,
        is_full=is_full,
        largest_object_bytes=min(
            _find_free_bytes(code, partition, with_whole_space, {}) for partition in partitions
        ),
        total_bytes=_find_capacity(code, shares, loads),
        free_bytes=min(
            _find_free_bytes(code, partition, with_divided_space, loads) for partition in partitions
        ),
        refusal=refusal,
        tolerates=api.FaultTolerance(**asdict(tolerance)),
    )


def _find_loads(layout: Layout) -> dict[DriveId, float]:
    """Returns for each drive the fraction of the objects of which it has a shard."""
    counts = Counter(
        position.drive
        for partition in layout.partitions
        for position in partition.positions[: layout.n]
    )
    return {drive: count / len(layout.partitions) for drive, count in counts.items()}


def _find_capacity(
    code: Code, drives: Sequence[DriveStatus], loads: Mapping[DriveId, float]
) -> int | None:
    """Returns the bytes of objects with which the first drive is full, or None if no drive reports a size."""
    sizes = (
        round(drive.usage.total / loads[drive.drive])
        for drive in drives
        if drive.drive in loads and drive.usage is not None
    )
    smallest = min(filter(None, sizes), default=None)
    return None if smallest is None else code.k * smallest


def _find_refusal(node: Node, partitions: Sequence[Partition]) -> tuple[str, bool]:
    """Returns why a PUT to one of the partitions would be refused, or "", and whether the cause is a lack of space."""
    if node.waits is not None:
        return node.waits.reason, False
    try:
        for partition in partitions:
            node.store.check_put(partition.id)
    except StorageFullError as error:
        return str(error), True
    except UnavailableError as error:
        return str(error), False
    return "", False


def _find_free_bytes(
    code: Code,
    partition: Partition,
    statuses: Mapping[DriveId, DriveStatus],
    loads: Mapping[DriveId, float],
) -> int:
    """Returns how many bytes of objects fit until a partition is full.

    `loads` has the fraction of the objects of which each drive gets a shard. If it is empty, the result is the size of
    the largest single object that the partition can store now.
    """
    positions = partition.positions[: code.n]
    drives = [statuses[position.drive] for position in positions if position.drive in statuses]
    spaces = sorted(
        round(drive.usage.available / loads.get(drive.drive, 1))
        for drive in drives
        if drive.state in STAGING and drive.usage is not None
    )
    full = sum(drive.state in FULL for drive in drives)
    lost = partition.count_lost(code)
    # Each drive's space is tried as the size of a shard. The drives with less then count as full, and each full drive
    # costs a data shard.
    sizes = []
    for too_small, shard_bytes in enumerate(spaces):
        live = len(spaces) - too_small
        k = data_shards(code.k, code.m, live=live, full=full + too_small, lost=lost)
        sizes.append(shard_bytes * (k or 0))
    return max(sizes, default=0)


async def _inspect_object(context: AdminContext, request: api.InspectObject) -> api.ObjectPlacement:
    """Returns the current version of a key, and the drive and state of each of its shards. Raises NotFoundError."""
    node = context.node
    key = request.key.encode()
    bucket = await node.store.get_bucket(request.bucket)
    if (pending := node.store.context.imports.keys) is not None:
        await pending.import_key(bucket, key)
    row = object_row(bucket.bucket_id, key)
    ref = node.store.context.key_ref(bucket, key)
    reading = await node.registers.read(ref, bodies=True)
    live = reading.state.live
    if live is None:
        raise NotFoundError("key", request.key)
    parts = live.parts
    if live.body is not None and live.body.count:  # the list of parts is stored beside the record
        data = reading.bodies.get(live.body.id) or await node.registers.read_body(ref, live.body)
        parts = decode_parts(data) if data is not None else ()
    # A deduplicated part only refers to its data, so the shared part describes the shards.
    shared = await read_shared_parts(node.store.context, parts)
    parts = tuple(
        part
        if part.shared is None
        else replace(shared[part.shared], number=part.number, shared=part.shared)
        for part in parts
    )
    copy = None if live.tiered is None else copy_name(node.layout.origin, live.tiered.copy_id)
    return api.ObjectPlacement(
        bucket=api.BucketIdentity(bucket.name, bucket.bucket_id.hex(), bucket.epoch),
        key=request.key,
        row=row.hex(),
        ballot=astuple(reading.ballot),
        version=api.VersionInfo(
            size=live.size,
            etag=live.etag,
            ballot=astuple(live.version_ballot),
            mtime_ms=live.mtime_ms,
            inline=live.body is not None and not live.body.count and not live.is_cold,
            tier=None if live.tiered is None else live.tiered.tier,
            copy=copy,
            copy_state=await find_copy_state(node.core, live),
            external=live.external is not None,
        ),
        parts=[await _describe_part(node, row, part) for part in parts],
    )


async def _describe_part(node: Node, row: RowKey, part: Part) -> api.PartPlacement:
    drives = node.store.context.drives_for(row if part.shared is None else part.shared.row)
    shards = [
        api.ShardInfo(
            position=position,
            drive=drive.drive_id.hex(),
            staged_at_commit=position in PositionSet(part.staged),
            state=await _find_shard_state(drive, part, position),
            parity=position in shard_positions(part.codec, part.k + part.m)[part.k :],
        )
        for position, drive in enumerate(drives[: part.k + part.m])
    ]
    return api.PartPlacement(
        number=part.number,
        size=part.size,
        data_id=part.data_id.hex(),
        code=f"{part.k}+{part.m}",
        codec=part.codec,
        shards=shards,
        shared=part.shared is not None,
    )


async def _find_shard_state(drive: Drive, part: Part, position: int) -> str:
    try:
        present = await drive.stat_shard(part.data_id, position)
    except (DriveError, OSError) as error:
        return f"unreachable: {error}"
    return "missing" if present is None else "present"


STATUS_OPERATIONS = (
    AdminOperation(api.GetClusterStatus, _get_status),
    AdminOperation(api.InspectObject, _inspect_object),
)
