"""The eviction guard: keeps the permits of the pods in line with what the store can spare (ADR 114).

Every node runs one. Any of them withdraws permits at its first doubt, and grants them only by compare-and-set.
"""

from collections.abc import Sequence

import msgspec
import trio

from cluster.base.activity import ActivityWatch
from cluster.base.ids import DriveId
from cluster.base.meters import GaugeMeter
from cluster.base.supervision import Emit
from cluster.node.running import Node
from ext.kubernetes.budgets import recount_empty_budgets
from ext.kubernetes.client import KubernetesClient, KubernetesError, open_client
from ext.kubernetes.fence import ReadinessFence
from ext.kubernetes.machines import Machine, list_candidates
from ext.kubernetes.pods import (
    Pod,
    grant_permits,
    read_own_permit,
    read_pods,
    withdraw_permits,
)
from ext.kubernetes.verdicts import Verdicts

_ROUND_SECONDS = 3.0  # or one for each member, so that the load on each node stays the same
_POLL_SECONDS = 0.25
_REFUSED = GaugeMeter(
    "kubernetes_evictions_refused",
    "Whether the store cannot spare some pod now, or this node cannot use the API server.",
    is_summed=False,
)


class EvictionsChanged(msgspec.Struct, frozen=True):
    """Event: why Kubernetes is told to refuse evictions. The reason is empty if it may evict the pods in turn."""

    reason: str


class EvictionGuard:
    """The guard in the pod `name` of a StatefulSet."""

    def __init__(self, node: Node, name: str, stateful_set: str, emit: Emit) -> None:
        self._node = node
        self._name = name
        self._stateful_set = stateful_set
        self._emit = emit
        self._verdicts = Verdicts(node.core)
        self._fence = ReadinessFence(name)
        self._down: set[DriveId] = set()  # when the last round began

    async def run(self) -> None:
        """Runs until cancelled."""
        # A container may restart with empty disks in a pod that has a permit. Its readiness would open the budget.
        if await read_own_permit() == "in-turn":
            self._node.readiness_veto = "checking whether pods may be evicted"
            self._fence = ReadinessFence(self._name, stays_out=True)
        while True:
            try:
                async with open_client() as client:
                    while True:
                        begun = trio.current_time()
                        await self._reconcile(client)
                        # The search of long repair queues must leave time for the repairs.
                        await self._pause(trio.current_time() - begun)
            except KubernetesError as error:
                self._report(f"{error}. Check the Role of the chart, and any network policy")
            await self._guard_by_readiness()
            await self._pause()

    async def _reconcile(self, client: KubernetesClient) -> None:
        pods = await read_pods(client, self._stateful_set)
        if doubt := await self._explain_doubt(pods):
            await withdraw_permits(client, pods)
            self._report(doubt)
            pods = await read_pods(client, self._stateful_set)
        self._lift_fence()
        await recount_empty_budgets(client, self._stateful_set, pods)
        if all(pod.permit == "in-turn" for pod in pods):
            self._report("")
            return
        names = [pod.name for pod in pods]
        refusal = await self._verdicts.explain_refusal(pods, names)
        if not refusal:
            await grant_permits(client, pods, dict.fromkeys(names, "in-turn"))
        else:
            await self._release_machine(client, pods)
        self._report(refusal)

    async def _release_machine(self, client: KubernetesClient, pods: Sequence[Pod]) -> None:
        """Gives "alone" to the pods of one machine that the store can spare, or completes an interrupted grant."""
        holders = tuple(pod.name for pod in pods if pod.permit == "alone")
        candidates = self._list_candidates(pods)
        if holders in candidates:
            return
        if spare := await self._verdicts.find_spare(candidates):
            await grant_permits(client, pods, dict.fromkeys(spare, "alone"))

    def _list_candidates(self, pods: Sequence[Pod]) -> list[Machine]:
        machines = self._verdicts.group([pod.name for pod in pods])
        return list_candidates(pods, machines)

    async def _explain_doubt(self, pods: Sequence[Pod]) -> str:
        """Returns why the present permits must be withdrawn, or "" if they may stay."""
        permits = {pod.name: pod.permit for pod in pods if pod.permit}
        if not permits:
            return ""
        if self._node.readiness_veto:
            return f"{self._name} has not checked the permits"
        if "alone" not in permits.values():
            # All pods are ready, so the other guards search the repair queues for their own machines.
            return await self._verdicts.explain_refusal(pods, [self._name])
        candidates = self._list_candidates(pods)
        if "in-turn" in permits.values() or not candidates:
            return "the pods are changing"
        return await self._verdicts.explain_need(candidates, permits)

    async def _guard_by_readiness(self) -> None:
        """Closes the budget without the API server, if it is open and should not be."""
        verdicts = self._verdicts
        names = verdicts.list_names()
        machines = verdicts.group(names)
        is_budget_open = await read_own_permit() == "in-turn"
        if not is_budget_open or not await verdicts.explain_need(machines, names):
            self._lift_fence()
            return
        spare = await verdicts.find_spare(machines)
        spare_pod = spare[0] if spare else None
        must_leave = self._fence.must_be_unready(names, spare_pod, trio.current_time())
        reason = "preventing evictions, because the API server cannot be told to refuse them"
        self._node.readiness_veto = reason if must_leave else ""

    def _lift_fence(self) -> None:
        self._fence = ReadinessFence(self._name)
        self._node.readiness_veto = ""

    async def _pause(self, least_seconds: float = 0) -> None:
        """Waits for the next round, which begins at once if a drive has failed or returned."""
        core = self._node.core
        seconds = max(_ROUND_SECONDS, len(core.layout.nodes)) * core.runtime.rng.uniform(1, 1.5)
        activity = ActivityWatch(core.activity)
        with trio.move_on_after(max(seconds, least_seconds)):
            while core.layout_drives.find_down() == self._down:
                await activity.rest()
                await trio.sleep(_POLL_SECONDS)
        self._down = core.layout_drives.find_down()

    def _report(self, reason: str) -> None:
        warnings = self._node.core.local_warnings
        warning = f"evictions of pods are restricted: {reason}" if reason else ""
        _REFUSED.set(bool(reason))
        if warning != warnings.get("evictions"):
            warnings["evictions"] = warning
            self._emit(EvictionsChanged(reason))
