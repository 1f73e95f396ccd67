"""Keeps the zone of this node equal to a label of the machine on which its pod runs."""

from contextlib import suppress
from functools import partial
from http import HTTPStatus

import msgspec
import trio

from cluster.base.errors import ClusterError
from cluster.node.core import Core
from cluster.topology.changes.members import change_node
from ext.kubernetes.client import KubernetesError, open_client
from ext.kubernetes.pods import Metadata, read_pod

_FIRST_SECONDS = 2.0
_POLL_SECONDS = 60.0
_START_SECONDS = 5.0


class _Machine(msgspec.Struct):
    metadata: Metadata


async def find_first_zone(pod_name: str, label: str) -> str:
    """Returns the zone with which a new node joins, or "" if it is unknown. A start must not need the API server."""
    with trio.move_on_after(_START_SECONDS), suppress(KubernetesError):
        return await _read_zone(pod_name, label)
    return ""


async def follow_zone(core: Core, pod_name: str, label: str) -> None:
    """Runs until cancelled. While the label cannot be read, the node keeps its zone, so that no data moves."""
    pause = _FIRST_SECONDS
    while True:
        try:
            await _record(core, await _read_zone(pod_name, label))
            core.local_warnings["zone"] = ""
        except KubernetesError as error:
            core.local_warnings["zone"] = _describe_failure(core, error)
        await trio.sleep(pause)
        pause = min(2 * pause, _POLL_SECONDS)


def _describe_failure(core: Core, error: KubernetesError) -> str:
    """Returns a warning, or "" for a store without zones that may not read the machines, which is the default."""
    has_zones = any(member.zone for member in core.layout.nodes)
    if error.status == HTTPStatus.FORBIDDEN and not has_zones:
        return ""
    return (
        f"the zone of the machine is unknown: {error}. Set the chart's value zones.clusterRole to true, or "
        "zones.enabled to false"
    )


async def _read_zone(pod_name: str, label: str) -> str:
    async with open_client() as client:
        pod = await read_pod(client, pod_name)
        if not pod.machine:
            raise KubernetesError(f"the pod {pod_name} is not on any machine")
        machine = await client.get(f"/api/v1/nodes/{pod.machine}", _Machine)
    return machine.metadata.labels.get(label, "")


async def _record(core: Core, zone: str) -> None:
    differs = any(member.node == core.me and member.zone != zone for member in core.layout.nodes)
    if differs:
        with suppress(ClusterError):  # without a quorum, the next poll tries again
            change = partial(change_node, node=core.me, zone=zone)
            await core.agreement.propose(core.registers, change)
