"""Reads the pods of the store, and sets the label by which the chart's disruption budgets select them."""

from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Literal

import attrs
import msgspec
import trio

from ext.kubernetes.client import KubernetesClient, KubernetesError

# A pod without a permit cannot be evicted. If all pods have "in-turn" and are ready, any one of them can. "alone" takes
# a pod out of all budgets, so only the pods of one machine may have it, and only while no other has a permit.
type Permit = Literal["in-turn", "alone"]

# An annotation whose only purpose is to change its object.
CHECKED_VERSION = "storectl/checked-version"
_LABEL = "storectl/evictable"
_OWN_PERMIT = "/etc/storectl/pod/evictable"  # the chart mounts the label there


@attrs.frozen(kw_only=True)
class Pod:
    """What the guard needs to know of a pod. One that does not exist has no `version`, and counts as leaving."""

    name: str
    version: str = ""
    machine: str = ""
    permit: str = ""
    is_ready: bool = False
    is_leaving: bool = False


class Metadata(msgspec.Struct, rename="camel"):
    """The part of any object's metadata that is used here."""

    resource_version: str
    labels: dict[str, str] = {}
    deletion_timestamp: str | None = None


class _Condition(msgspec.Struct):
    type: str
    status: str


class _PodStatus(msgspec.Struct):
    conditions: list[_Condition] = []


class _PodSpec(msgspec.Struct, rename="camel"):
    node_name: str = ""


class _PodObject(msgspec.Struct):
    metadata: Metadata
    spec: _PodSpec
    status: _PodStatus


class _ScaleSpec(msgspec.Struct):
    replicas: int = 0


class _Scale(msgspec.Struct):
    spec: _ScaleSpec


async def read_pods(client: KubernetesClient, stateful_set: str) -> list[Pod]:
    """Returns the pods that a StatefulSet should have. Raises KubernetesError.

    They are read one by one, because the right to list pods would reveal those of other applications.
    """
    path = f"/apis/apps/v1/namespaces/{client.namespace}/statefulsets/{stateful_set}/scale"
    replicas = (await client.get(path, _Scale)).spec.replicas
    return [await read_pod(client, f"{stateful_set}-{number}") for number in range(replicas)]


async def read_pod(client: KubernetesClient, name: str) -> Pod:
    """Returns one pod. Raises KubernetesError."""
    try:
        pod = await client.get(_locate(client, name), _PodObject)
    except KubernetesError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        return Pod(name=name, is_leaving=True)
    permit = pod.metadata.labels.get(_LABEL, "")
    is_leaving = pod.metadata.deletion_timestamp is not None
    if is_leaving and permit == "alone":
        permit = ""  # it is used up, but the label must stay, because a pod without a node reads it before it stops
    return Pod(
        name=name,
        version=pod.metadata.resource_version,
        machine=pod.spec.node_name,
        permit=permit,
        is_ready=_Condition("Ready", "True") in pod.status.conditions,
        is_leaving=is_leaving,
    )


async def read_own_permit() -> str:
    """Returns the label of this pod as its kubelet knows it, without asking the API server."""
    try:
        return await trio.Path(_OWN_PERMIT).read_text()
    except FileNotFoundError:
        return ""


async def withdraw_permits(client: KubernetesClient, pods: Sequence[Pod]) -> None:
    """Removes the permits of these pods, whatever has happened to them meanwhile. Raises KubernetesError."""
    for pod in pods:
        if pod.permit:
            await _patch(client, pod, {"labels": {_LABEL: None}})


async def grant_permits(
    client: KubernetesClient, pods: Sequence[Pod], permits: Mapping[str, Permit]
) -> None:
    """Gives the pods exactly these permits, unless any pod has changed since it was read. Raises KubernetesError.

    Every pod is changed by compare-and-set, and those that get no permit come first. So of two guards that decide
    at the same time, at most one allows an eviction.
    """
    for pod in sorted(pods, key=lambda pod: (pod.name in permits, pod.permit != "alone")):
        metadata = {
            "resourceVersion": pod.version,
            "labels": {_LABEL: permits.get(pod.name)},
            "annotations": {CHECKED_VERSION: pod.version},  # even if its label stays
        }
        if not await _patch(client, pod, metadata):
            return


async def _patch(client: KubernetesClient, pod: Pod, metadata: object) -> bool:
    try:
        await client.patch(_locate(client, pod.name), {"metadata": metadata})
    except KubernetesError as error:
        if error.status not in {HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT}:
            raise
        return False
    return True


def _locate(client: KubernetesClient, name: str) -> str:
    return f"/api/v1/namespaces/{client.namespace}/pods/{name}"
