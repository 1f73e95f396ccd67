"""Decides which pods the store can spare, by asking the stop gate. A pod is known to the store by its name."""

from collections.abc import Collection, Sequence

import attrs
import trio
from msgspec.structs import replace

from cluster.base.ids import NodeId
from cluster.node.core import Core
from cluster.node.stop_gate import Outlooks
from cluster.rpc.messages import StopIntent
from cluster.topology.stopping import drives_on
from ext.kubernetes.pods import Pod

_ADVICE = ". If volumes outlive their machines, and an outage is acceptable, turn podDisruptionBudget.enabled off"


@attrs.frozen
class Verdicts:
    """The questions of the eviction guard. Each takes up to 15 seconds for each pod whose objects are checked."""

    _core: Core

    async def explain_need(self, names: Collection[str], searched: Collection[str]) -> str:
        """Returns why the store needs one of these pods, or "" if it can spare any one of them.

        Drives are counted for all of them, and the repair queues are searched for those in `searched`.
        """
        gate = self._core.stop_gate
        outlooks = await gate.announce((), StopIntent.ASK)
        if reason := await self._explain_shortfall(names, outlooks):
            return reason
        for name in searched:
            if obstacle := await gate.find_exposure(*self._describe_loss(name, outlooks)):
                return f"without {name}, {obstacle.reason}"
        # A drive may have failed during the search.
        return await self._explain_shortfall(names, await gate.announce((), StopIntent.ASK))

    async def explain_refusal(self, pods: Sequence[Pod], searched: Collection[str]) -> str:
        """Returns why the pods cannot be evicted in turn, or "" if they can."""
        members = {member.name for member in self._core.layout.nodes}
        for pod in pods:
            if pod.is_leaving or not pod.is_ready:
                return f"{pod.name} is not ready"
            if pod.name not in members:
                return f"{pod.name} is not a member of the cluster"
        return await self.explain_need([pod.name for pod in pods], searched)

    async def find_spare(self, names: Sequence[str]) -> str | None:
        """Returns the first of these pods that the store can spare, or None."""
        outlooks = await self._core.stop_gate.announce((), StopIntent.ASK)
        for name in names:
            is_needed = await self._explain_shortfall([name], outlooks)
            if not (is_needed or await self.explain_need([name], [name])):
                return name
        return None

    def list_names(self) -> list[str]:
        """Returns the pods that the layout knows, those that are down first."""
        core = self._core
        up = {member.name for member in core.layout.nodes if core.is_up(member.node)}
        down = {member.name for member in core.layout.nodes} - up
        return sorted(down) + sorted(up)

    async def _explain_shortfall(self, names: Collection[str], outlooks: Outlooks) -> str:
        for name in names:
            await trio.lowlevel.checkpoint()
            obstacle = self._core.stop_gate.find_shortfall(*self._describe_loss(name, outlooks))
            if obstacle is not None:
                advice = _ADVICE if obstacle.is_permanent else ""
                return f"without {name}, {obstacle.reason}{advice}"
        return ""

    def _describe_loss(self, name: str, outlooks: Outlooks) -> tuple[list[NodeId], Outlooks]:
        """Returns the gate's arguments for the eviction of a pod.

        The gate lets a node stop whose drives are down anyway. But an eviction may destroy drives for whose return the
        store is waiting, so they count as in service here.
        """
        layout = self._core.layout
        nodes = [member.node for member in layout.nodes if member.name == name]
        drives = drives_on(layout, nodes)
        return nodes, {
            node: replace(outlook, down=tuple(set(outlook.down) - drives))
            for node, outlook in outlooks.items()
        }


def list_candidates(pods: Sequence[Pod]) -> list[str]:
    """Returns the pods of which one may get the permit "alone", if the store can spare it."""
    if any(pod.is_leaving for pod in pods):
        return []  # its node may still answer, so the gate would count on it
    return [pod.name for pod in pods if not pod.is_ready] or [pod.name for pod in pods]
