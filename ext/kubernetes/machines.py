"""Groups the pods by their failure domains, because a drain evicts all pods of a machine. Pure."""

from collections import defaultdict
from collections.abc import Sequence

from cluster.layout.members import NodeEntry
from ext.kubernetes.pods import Pod

type Machine = tuple[str, ...]  # the names of the pods whose nodes have the same node.machine


def group_by_machine(names: Sequence[str], members: Sequence[NodeEntry]) -> list[Machine]:
    """Returns the machines of these pods, in the order of `names`. A pod without node.machine is one by itself.

    The layout decides, because Kubernetes names no machine for an evicted pod, although its disks are still there.
    """
    named = {member.name: member.machine for member in members if member.successor is None}
    groups = defaultdict(list)
    for name in names:
        key = ("machine", named[name]) if named.get(name) else ("pod", name)
        groups[key].append(name)
    return [tuple(group) for group in groups.values()]


def list_candidates(pods: Sequence[Pod], machines: Sequence[Machine]) -> list[Machine]:
    """Returns the machines of which one may get the permit "alone" for its pods, if the store can spare it.

    All pods that have this permit already must be on it.
    """
    if any(pod.is_leaving for pod in pods):
        return []  # its node may still answer, so the gate would count on it
    unready = {pod.name for pod in pods if not pod.is_ready}
    holders = {pod.name for pod in pods if pod.permit == "alone"}
    impaired = [machine for machine in machines if unready.intersection(machine)]
    return [machine for machine in impaired or machines if holders.issubset(machine)]
