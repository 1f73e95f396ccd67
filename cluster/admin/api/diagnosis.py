"""Messages about the fitness of the nodes' machines and settings."""

from typing import Literal

from cluster.admin.api.base import AdminRequest, AdminResponse

CheckName = Literal[
    "nodes",
    "health",
    "clocks",
    "limits",
    "mounts",
    "certificates",
    "drives",
    "backup",
    "audit",
    "policies",
    "hardware",
    "buckets",
]


class CheckResult(AdminResponse, frozen=True):
    """A problem and the way out, or the statement that a check has found none."""

    check: CheckName
    severity: Literal["ok", "warning", "error"]
    message: str
    node_name: str | None = None  # null if it concerns the whole cluster


class NodeSystem(AdminResponse, frozen=True, kw_only=True):
    """The software and the machine of a node."""

    node_name: str
    version: str  # of storectl
    python: str
    kernel: str
    cores: int
    memory_bytes: int
    open_files: int  # the limit of each process
    # Whether the last backup that was made or restored on this node holds the current secrets, or none is known.
    backup: Literal["current", "outdated", "none"]


class Diagnosis(AdminResponse, frozen=True):
    """At least one finding for each check, and the nodes that have answered."""

    findings: list[CheckResult]
    nodes: list[NodeSystem]


class GetDiagnosis(AdminRequest[Diagnosis], frozen=True):
    """Checks the machines, certificates, drives, backup and audit log of all nodes, the policies and the buckets."""

    route = "GET /diagnosis"
    works_without_quorum = True
    is_forwardable = True
