"""Revokes stolen nodes, and says what is left to do afterwards (ADR 81)."""

from collections.abc import Iterator, Sequence
from functools import partial

from cluster.access.rotation import RotationRecord
from cluster.admin.api.nodes import NodeRevocation
from cluster.admin.unreadable import find_unreadable
from cluster.base.errors import ConfigError
from cluster.base.ids import NodeId
from cluster.layout.document import Layout
from cluster.layout.names import find_node, name_of
from cluster.node.core import Core
from cluster.node.running import Node
from cluster.topology.changes.members import is_in_use
from cluster.topology.changes.revocation import RISK_REMEDY, revoke_nodes
from cluster.topology.stopping import drives_on

_SEARCH_SECONDS = 10.0


async def revoke(node: Node, name: str, *, force: bool, is_plan: bool) -> NodeRevocation:
    """Revokes the named node or all nodes of the named machine. With `is_plan`, it only checks that it could.

    `force` accepts that objects may be lost, but never the loss of a quorum. Raises NotFoundError, ConfigError and
    UnavailableError.
    """
    core = node.core
    targets = [entry.node for entry in find_node(core.layout, name)]
    if core.me in targets:
        raise ConfigError("a node cannot revoke itself: run the command on another machine")
    secret = node.member.cluster_secret_id if node.member is not None else b""
    change = partial(revoke_nodes, nodes=targets, cluster_secret=secret, force=force)
    change(core.layout, down=core.layout_drives.find_down())  # a dry run, which raises any refusal
    if not force and (risk := await _describe_risk(core, targets)):
        raise ConfigError(f"nothing was revoked, because {risk}. {RISK_REMEDY}")
    if not is_plan:
        await core.agreement.propose(
            core.registers, lambda layout: change(layout, down=core.layout_drives.find_down())
        )
    return NodeRevocation(
        names=[name_of(core.layout, target) for target in targets],
        holds_data=any(is_in_use(core.layout, target) for target in targets),
        has_cluster_secret=bool(secret),
        warnings=tuple(_warn_of_older_nodes(core.layout, targets)),
    )


async def _describe_risk(core: Core, targets: Sequence[NodeId]) -> str:
    """Returns why an object may need shards that only these nodes have, according to the repair queues, or ""."""
    if any(map(core.is_up, targets)) and (obstacle := await core.stop_gate.check(targets)):
        return obstacle.reason
    # The stop gate ignores what is unreadable already, but a drive that is down could still make it readable.
    if drives_on(core.layout, targets) & core.layout_drives.find_down():
        unreadable, is_complete = await find_unreadable(core, _SEARCH_SECONDS, with_shards=True)
        if unreadable:
            return "objects are unreadable, and that node may have what they lack (see `storectl heal status`)"
        if not is_complete:
            return "the repair queues cannot be checked in time"
    return ""


def _warn_of_older_nodes(layout: Layout, leaving: Sequence[NodeId]) -> Iterator[str]:
    """Yields a warning for each remaining member whose version does not revoke its own cluster secret."""
    remaining = set(layout.members).difference(leaving)
    for entry in layout.nodes:
        is_older = entry.version.startswith("1.")
        if entry.node in remaining and is_older:
            yield (
                f"node {name_of(layout, entry.node)} runs storectl {entry.version}. If it has a cluster secret, that "
                "may still admit a revoked node: upgrade the node"
            )


def list_revocation_warnings(layout: Layout, record: RotationRecord | None) -> Iterator[str]:
    """Yields the steps that remain after a revocation. `record` is None if it has not been read yet. Pure."""
    if record is not None and (exposed := record.list_exposed(len(layout.revoked))):
        rotation = record.rotation
        command = f"storectl cluster rotate {' '.join(exposed)}"
        advice = f"run `{command} --backup FILE`"
        if rotation is not None and rotation.revocations < len(layout.revoked):
            advice = f"it may also have those of the rotation in progress, so end that, and then {advice}"
        elif rotation is not None:
            advice = "finish the rotation"
        yield f"a revoked node still knows secrets of the cluster: {advice}"
    if layout.revoked:
        yield from _warn_of_older_nodes(layout, ())
    for entry in layout.nodes:
        if entry.node in layout.revoked:
            name = name_of(layout, entry.node)
            if is_in_use(layout, entry.node):
                yield (
                    f"node {name} was revoked, and the store lacks its shards until they are rebuilt. That is "
                    "automatic if the other machines have enough drives and space; otherwise, let a new node join"
                )
            else:
                yield f"node {name} was revoked, and is no longer needed: run `storectl node remove {name}`"
