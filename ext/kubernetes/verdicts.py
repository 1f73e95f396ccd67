"""Decides which machines the store can spare, by asking the stop gate. A pod is known to the store by its name."""

from collections.abc import Collection, Sequence

import attrs
import trio
from msgspec.structs import replace

from cluster.base.ids import NodeId
from cluster.node.core import Core
from cluster.node.stop_gate import Outlooks
from cluster.topology.stopping import drives_on
from ext.kubernetes.machines import Machine, group_by_machine
from ext.kubernetes.pods import Pod

_ADVICE = ". If volumes outlive their machines, and an outage is acceptable, turn podDisruptionBudget.enabled off"


@attrs.frozen
class Verdicts:
    """The questions of the eviction guard. Each takes up to 15 seconds for each machine whose objects are checked."""

    _core: Core

    def group(self, names: Sequence[str]) -> list[Machine]:
        """Returns the machines of these pods, according to the current layout."""
        return group_by_machine(names, self._core.layout.nodes)

    async def explain_need(self, machines: Sequence[Machine], searched: Collection[str]) -> str:
        """Returns why the store needs one of these machines, or "" if it can spare any one of them.

        Drives are counted for all of them, and the repair queues are searched for those with a pod in `searched`.
        """
        gate = self._core.stop_gate
        outlooks = await gate.survey()
        if reason := await self._explain_shortfall(machines, outlooks):
            return reason
        for machine in machines:
            if set(machine).isdisjoint(searched):
                continue
            if obstacle := await gate.find_exposure(*self._describe_loss(machine, outlooks)):
                return f"without {' and '.join(machine)}, {obstacle.reason}"
        # A drive may have failed during the search.
        return await self._explain_shortfall(machines, await gate.survey())

    async def explain_refusal(self, pods: Sequence[Pod], searched: Collection[str]) -> str:
        """Returns why the pods cannot be evicted in turn, or "" if they can."""
        members = {member.name for member in self._core.layout.nodes}
        for pod in pods:
            if pod.is_leaving:
                return f"{pod.name} is terminating or missing"
            if not pod.is_ready:
                return f"{pod.name} is not ready"
            if pod.name not in members:
                return f"{pod.name} is not a member of the cluster"
        machines = self.group([pod.name for pod in pods])
        return await self.explain_need(machines, searched)

    async def find_spare(self, machines: Sequence[Machine]) -> Machine | None:
        """Returns the first of these machines that the store can spare, or None."""
        outlooks = await self._core.stop_gate.survey()
        for machine in machines:
            is_needed = await self._explain_shortfall([machine], outlooks)
            if not (is_needed or await self.explain_need([machine], machine)):
                return machine
        return None

    def list_names(self) -> list[str]:
        """Returns the pods that the layout knows, those that are down first."""
        core = self._core
        up = {member.name for member in core.layout.nodes if core.is_up(member.node)}
        down = {member.name for member in core.layout.nodes} - up
        return sorted(down) + sorted(up)

    async def _explain_shortfall(self, machines: Sequence[Machine], outlooks: Outlooks) -> str:
        for machine in machines:
            await trio.lowlevel.checkpoint()
            obstacle = self._core.stop_gate.find_shortfall(*self._describe_loss(machine, outlooks))
            if obstacle is not None:
                advice = _ADVICE if obstacle.is_permanent else ""
                return f"without {' and '.join(machine)}, {obstacle.reason}{advice}"
        return ""

    def _describe_loss(self, machine: Machine, outlooks: Outlooks) -> tuple[list[NodeId], Outlooks]:
        """Returns the gate's arguments for the eviction of all pods of a machine.

        The gate lets a running node stop whose drives are down anyway. But an eviction may destroy drives for whose
        return the store is waiting, so they count as in service here.
        """
        layout = self._core.layout
        nodes = [member.node for member in layout.nodes if member.name in machine]
        drives = drives_on(layout, nodes)
        return nodes, {
            node: replace(outlook, down=tuple(set(outlook.down) - drives))
            for node, outlook in outlooks.items()
        }
