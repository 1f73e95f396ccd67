"""Makes Kubernetes count the chart's disruption budgets again, which it does not do when pods leave them."""

from collections.abc import Sequence

import msgspec

from ext.kubernetes.client import KubernetesClient
from ext.kubernetes.pods import CHECKED_VERSION, Metadata, Pod


class _Status(msgspec.Struct, rename="camel"):
    expected_pods: int = 0
    current_healthy: int = 0
    desired_healthy: int = 0
    disruptions_allowed: int = 0


class _Budget(msgspec.Struct):
    metadata: Metadata
    status: _Status


async def recount_empty_budgets(
    client: KubernetesClient, stateful_set: str, pods: Sequence[Pod]
) -> None:
    """Annotates each budget that selects none of the pods, but still counts some. Raises KubernetesError.

    Old counts would mislead operators and alerts, and would briefly apply to the next pod that enters. Any change of a
    budget makes Kubernetes count again. The role `admin` cannot grant the right to write the status itself.
    """
    budgets = f"/apis/policy/v1/namespaces/{client.namespace}/poddisruptionbudgets"
    for name, permit in (stateful_set, "in-turn"), (f"{stateful_set}-needed", ""):
        if any(pod.permit == permit for pod in pods):
            continue
        budget = await client.get(f"{budgets}/{name}", _Budget)
        if budget.status != _Status():
            annotations = {CHECKED_VERSION: budget.metadata.resource_version}
            await client.patch(f"{budgets}/{name}", {"metadata": {"annotations": annotations}})
