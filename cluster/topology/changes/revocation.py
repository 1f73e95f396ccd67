"""The layout change that ends the membership of nodes at once, while their drives still hold positions (ADR 81).

No voter and no quorum changes. To the protocol, a revoked node is one that is down and never returns.
"""

from collections.abc import Collection, Set as AbstractSet

from cluster.base.ids import DriveId, NodeId
from cluster.layout.document import Layout, describe_partition
from cluster.layout.partitions import SYSTEM
from cluster.layout.votes import voters_of
from cluster.topology.changes.positions import next_epoch
from cluster.topology.changes.refusals import StillInUseError, WrongStepError
from cluster.topology.changes.stalls import find_stalled_partitions
from cluster.topology.stopping import describe_shortfall, drives_on

RISK_REMEDY = (
    "A revocation cannot be undone. Correct that first, or accept the loss of objects with --force"
)


def revoke_nodes(
    layout: Layout,
    nodes: Collection[NodeId],
    down: AbstractSet[DriveId],
    cluster_secret: bytes = b"",
    *,
    force: bool = False,
) -> Layout:
    """Revokes those of `nodes` that are members, and the cluster secret with this id, if one is given.

    The drives in `down` are out of service. `force` accepts that too few shards remain.

    Raises:
        WrongStepError: None of the nodes is a member.
        StillInUseError: The other drives would have no quorum or too few shards, or could not end a rebuild.
    """
    revoked = [node for node in layout.members if node in nodes]
    if not revoked and set(nodes).intersection(layout.given_up_nodes):
        raise WrongStepError(
            "a forced recovery has excluded that node already, which revokes no secret. If it was stolen, restart "
            "all nodes with a new cluster secret if they have one, and run `storectl key rotate --root` and "
            "`storectl cluster rotate master-key authority --backup FILE`"
        )
    if not revoked:
        raise WrongStepError("the cluster refuses that node already: there is nothing to do")
    leaving = drives_on(layout, revoked)
    absent = (drives_on(layout, layout.excluded) | down) - leaving
    if loss := _describe_loss(layout, leaving, absent):
        raise StillInUseError(
            f"nothing was revoked, because {loss}. Bring all other nodes and drives into service. If that is not "
            "enough, cut the node off with a firewall, and exclude it with `storectl cluster recover`"
        )
    if not force and (shortfall := describe_shortfall(layout, leaving, absent)):
        raise StillInUseError(f"nothing was revoked, because {shortfall}. {RISK_REMEDY}")
    secrets = dict.fromkeys(filter(None, (*layout.revoked_secrets, cluster_secret)))
    return next_epoch(layout, revoked=(*layout.revoked, *revoked), revoked_secrets=tuple(secrets))


def _describe_loss(layout: Layout, leaving: set[DriveId], absent: set[DriveId]) -> str:
    """Describes the quorum or the rebuild that would fail without the `leaving` and `absent` drives, or returns ""."""
    for partition in (SYSTEM, *(partition.id for partition in layout.representatives)):
        voters = voters_of(layout, partition)
        gone = voters.bitmap(leaving | absent)
        electorate = voters.electorate
        is_lost = electorate.cannot_accept(gone) or electorate.read.is_lost(gone)
        if is_lost and voters.bitmap(leaving):
            return f"{describe_partition(layout, partition)} would have no quorum"
    answering = {ref.drive for ref in layout.all_drives()} - absent
    stalled = set(find_stalled_partitions(layout, answering - leaving, ()))
    if stalled.difference(find_stalled_partitions(layout, answering, ())):
        return "a rebuild that is in progress could never end"
    return ""
