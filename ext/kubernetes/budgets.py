"""Corrects the status of the chart's disruption budgets, which Kubernetes does not recompute when pods leave them."""

from collections.abc import Sequence

import msgspec

from ext.kubernetes.client import KubernetesClient
from ext.kubernetes.pods import Pod


class _Status(msgspec.Struct, rename="camel"):
    expected_pods: int = 0
    current_healthy: int = 0
    desired_healthy: int = 0
    disruptions_allowed: int = 0


class _Budget(msgspec.Struct):
    status: _Status


async def reset_empty_budgets(
    client: KubernetesClient, stateful_set: str, pods: Sequence[Pod]
) -> None:
    """Clears the counts of each budget that selects none of the pods. Raises KubernetesError.

    Old counts would mislead operators and alerts, and would briefly apply to the next pod that enters. A reset is
    always safe, because it allows no eviction, and makes Kubernetes count again.
    """
    budgets = f"/apis/policy/v1/namespaces/{client.namespace}/poddisruptionbudgets"
    empty = _Budget(_Status())
    for name, permit in (stateful_set, "in-turn"), (f"{stateful_set}-needed", ""):
        path = f"{budgets}/{name}/status"
        if all(pod.permit != permit for pod in pods) and await client.get(path, _Budget) != empty:
            await client.patch(path, empty)
