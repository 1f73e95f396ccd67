"""Handles the operations for a cluster without a write quorum: serving reads, and the forced recovery."""

from collections.abc import Mapping
from functools import partial
from hashlib import blake2b

import trio

from cluster.admin.api import recovery as api
from cluster.admin.forced_recovery import finish_recovery, force_recovery, prepare_recovery
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId, PartitionId, RowKey
from cluster.drives.drive import DriveStatus
from cluster.healing.gc.lost_referrers import restore_referrers
from cluster.healing.repair.undecodable import Survey, Undecodable
from cluster.healing.settings import span_of
from cluster.layout.document import Layout
from cluster.layout.names import name_of, node_names
from cluster.layout.partitions import SYSTEM, KeySpace
from cluster.layout.position_set import PositionSet
from cluster.layout.votes import voters_of
from cluster.node.recovery_advice import list_remaining_steps
from cluster.node.running import Node
from cluster.register.keys import bucket_of, object_key
from cluster.register.version_ids import version_text
from cluster.topology.changes.forced_recovery import (
    ForcedRecovery,
    QuorumExistsError,
    Risk,
    resume_gc,
)

# A page of undecodable objects ends at whichever of these limits it reaches first.
_PAGE_SECONDS = 5.0
_PAGE_OBJECTS = 1000


async def _serve_reads(context: AdminContext, request: api.ServeReads) -> api.ServingNodes:
    node = context.node

    async def confirm() -> api.ServingNodes:
        node.is_confirmed = True
        await node.wait_started()
        name = name_of(node.layout, node.core.me)
        if refusal := node.find_refusal():
            return api.ServingNodes([], {name: str(refusal)}, [])
        return api.ServingNodes([name], {}, [])

    answers, unreachable = await context.ask_nodes(request, confirm)
    serving = [name for answer in answers.values() for name in answer.serving]
    waiting = {name: why for answer in answers.values() for name, why in answer.waiting.items()}
    return api.ServingNodes(serving, waiting, unreachable)


async def _plan(context: AdminContext, _: api.PlanRecovery) -> api.RecoveryPlan | None:
    """Returns the plan of a forced recovery, or None if one has been forced already and only needs to be finished."""
    try:
        planned, statuses = await prepare_recovery(context.node.core)
    except QuorumExistsError:
        if context.node.layout.is_gc_paused:
            return None
        raise
    return _describe_plan(context.node, planned, statuses)


def _describe_plan(
    node: Node, planned: ForcedRecovery, statuses: Mapping[DriveId, DriveStatus]
) -> api.RecoveryPlan:
    layout = node.layout
    survivors = planned.survivors
    names = node_names(node.layout.nodes)
    drives = {
        ref.drive: api.AffectedDrive(
            ref.drive.hex(),
            ref.node,
            names[ref.node],
            statuses[ref.drive].path,
            statuses[ref.drive].reason,
        )
        for ref in layout.all_drives()
    }
    return api.RecoveryPlan(
        lost_nodes=[
            api.AbandonedNode(
                entry.node, names[entry.node], node.core.peers.node(entry.node).reason
            )
            for entry in layout.nodes
            if entry.node in layout.members and entry.node not in survivors.nodes
        ],
        lost_drives=[row for drive, row in drives.items() if drive not in survivors.drives],
        rolled_back_drives=[row for drive, row in drives.items() if drive in survivors.rolled_back],
        damaged_drives=tuple(row for drive, row in drives.items() if drive in survivors.damaged),
        sets=describe_risks(layout, planned),
        survivors=_fingerprint(planned),
        warning=node.describe_outdated_secrets() or node.describe_unchecked_key(),
    )


def describe_risks(layout: Layout, planned: ForcedRecovery) -> list[api.AffectedSet]:
    """Describes the system set, and then the objects by the partition that loses the most. Pure."""

    def severity(row: api.AffectedSet) -> tuple[int, int]:
        """Orders partitions by what may be undone, and then by how few of their drives survive."""
        return list(Risk).index(Risk(row.may_undo)), -row.surviving

    describe = partial(_describe_partition, layout, planned)
    return [describe(SYSTEM), max(map(describe, layout.by_id), key=severity)]


def _describe_partition(
    layout: Layout, planned: ForcedRecovery, partition: PartitionId
) -> api.AffectedSet:
    """Returns how many drives of a partition survive, and what the recovery may undo in it."""
    voters = voters_of(layout, partition)
    survivors = planned.survivors
    read_group = voters.electorate.read
    surviving = PositionSet(voters.bitmap(survivors.drives))
    intact = PositionSet(voters.bitmap(survivors.intact - survivors.damaged))
    return api.AffectedSet(
        set="system" if partition == SYSTEM else 0,
        drives=len(voters.refs),
        surviving=len(surviving),
        intact_voters=len(intact & PositionSet(read_group.members)),
        read_quorum=read_group.needed,
        may_undo=planned.risks[partition].value,
    )


def _fingerprint(planned: ForcedRecovery) -> str:
    """Returns a hash of the survivors, by which a later request proves that the operator has seen this plan."""
    survivors = planned.survivors
    groups = (survivors.nodes, survivors.drives, survivors.rolled_back, survivors.damaged)
    return blake2b(repr([sorted(group) for group in groups]).encode(), digest_size=8).hexdigest()


async def _plan_again(node: Node, fingerprint: str) -> ForcedRecovery:
    """Raises ConfigError if the survivors are no longer those that the operator has seen."""
    planned, _ = await prepare_recovery(node.core)
    if _fingerprint(planned) != fingerprint:
        raise ConfigError(
            "the surviving nodes or drives have changed since the plan was made, so nothing was changed: run the "
            "command again"
        )
    return planned


async def _list_undecodable(
    context: AdminContext, request: api.ListUndecodableObjects
) -> api.UndecodablePage:
    """Returns one page of the versions that have too few shards on the surviving drives."""
    node = context.node
    planned = await _plan_again(node, request.survivors)
    survey = Survey(node.registers, node.layout, node.core.layout_drives, planned.survivors.drives)
    start: RowKey | None = RowKey(bytes.fromhex(request.start)) or span_of(KeySpace.OBJECTS)[0]
    undecodable = list[Undecodable]()
    deadline = trio.current_time() + _PAGE_SECONDS
    while start is not None and len(undecodable) < _PAGE_OBJECTS and trio.current_time() < deadline:
        more, start = await survey.check_page(start)
        undecodable += more
    bucket_names = await survey.bucket_names() if undecodable else {}
    objects = [
        api.UndecodableVersion(
            bucket=bucket_names[bucket_of(version.owner)],
            key=object_key(version.owner).decode(errors="replace"),
            version_id=version_text(version.version_id) if version.version_id else None,
            shards=version.shards,
            needed=version.needed,
        )
        for version in undecodable
        if bucket_of(version.owner) in bucket_names  # otherwise the bucket has been deleted
    ]
    return api.UndecodablePage(objects, next=None if start is None else start.hex())


async def _force(context: AdminContext, request: api.ForceRecovery) -> api.RecoverySteps:
    await force_recovery(context.node.core, await _plan_again(context.node, request.survivors))
    await context.node.wait_started()
    return _describe_steps(context.node.layout)


async def _finish(context: AdminContext, _: api.FinishRecovery) -> api.RecoverySteps:
    await finish_recovery(context.node.core)
    return _describe_steps(context.node.layout)


async def _resume_gc(context: AdminContext, _: api.ResumeGarbageCollection) -> api.RecoverySteps:
    """Resumes garbage collection, after it has restored the references to shared data that may have been undone."""
    node = context.node
    if node.layout.is_gc_paused:
        for bucket in await node.store.list_buckets():
            if bucket.sharing is not None:
                await restore_referrers(node.registers, bucket)
        await node.core.agreement.propose(node.registers, resume_gc)
    return _describe_steps(node.layout)


def _describe_steps(layout: Layout) -> api.RecoverySteps:
    return api.RecoverySteps(layout.epoch, list_remaining_steps(layout))


RECOVERY_OPERATIONS = (
    AdminOperation(api.ServeReads, _serve_reads),
    AdminOperation(api.PlanRecovery, _plan),
    AdminOperation(api.ListUndecodableObjects, _list_undecodable),
    AdminOperation(api.ForceRecovery, _force),
    AdminOperation(api.FinishRecovery, _finish),
    AdminOperation(api.ResumeGarbageCollection, _resume_gc),
)
