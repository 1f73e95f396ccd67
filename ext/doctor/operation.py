"""Handles GetDiagnosis: each node examines itself, and the node that was asked compares them."""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import get_args

import trio
from msgspec.structs import replace

from cluster.admin.api.diagnosis import CheckName, CheckResult, Diagnosis, GetDiagnosis, NodeSystem
from cluster.admin.api.status import ClusterStatus
from cluster.admin.handlers.status import describe_cluster
from cluster.admin.service import AdminContext, AdminOperation
from cluster.admin.space_warnings import describe_unequal
from cluster.admin.state_disks import warn_of_state_fault
from cluster.drives.drive import ANSWERING, Drive
from cluster.engine.local.file_system.mount_table import read_mounts
from cluster.layout.levels import FOURTH_LEVEL
from cluster.layout.names import name_of
from cluster.node.preparation import find_state_directory
from cluster.node.running import Node
from cluster.state.config import Config, expand_drives
from cluster.state.unknown_variables import find_unknown_variables
from ext.audit.log import AUDIT_RECORDS, CheckAuditLog
from ext.doctor.buckets import check_buckets
from ext.doctor.disks import examine_disks
from ext.doctor.hardware import check_storage_load
from ext.doctor.machine import (
    check_certificates,
    check_limits,
    describe_system,
    inspect_drive_directory,
)
from ext.doctor.mounts import InspectedDrive, check_mounts
from ext.doctor.policies import check_policies
from ext.metrics.collector import collector_of
from ext.site import admin_actions
from s3.dialect import S3Dialect

_DISK_SECONDS = 2.0
_SKEW_MS = 1000
_ALL_IS_WELL: dict[CheckName, str] = {
    "nodes": "all nodes answer, and run the same version",
    "health": "all drives are in service",
    "clocks": "the clocks agree within a second",
    "limits": "the limits of the operating system are high enough",
    "mounts": "each drive has a suitable file system of its own",
    "certificates": "no certificate is missing or about to expire",
    "drives": "the sizes of the drives fit together",
    "hardware": "the nodes have enough memory for their indexes, and none is known to be overloaded",
    "backup": "the current secrets of the cluster have been backed up",
    "audit": "no audit log fails or has lost records",
    "policies": "no policy is known to have a restriction without effect",
    "buckets": "no bucket has ambiguous keys, or imported data that is never freed",
}


def diagnosis_operation(
    find_config: Callable[[], Config], s3_actions: Sequence[str], dialect: S3Dialect | None
) -> AdminOperation[GetDiagnosis]:
    """Returns the operation for a node whose settings in force `find_config` returns.

    `s3_actions` are the IAM actions of its extensions, and `dialect` is their dialect.
    """

    async def diagnose(context: AdminContext, request: GetDiagnosis) -> Diagnosis:
        node = context.node
        answers, silent = await context.ask_nodes(request, partial(_examine, node, find_config()))
        findings = [finding for name in sorted(answers) for finding in answers[name].findings]
        systems = [system for name in sorted(answers) for system in answers[name].nodes]
        if context.caller.via:
            return Diagnosis(findings, systems)
        findings += [*compare_systems(systems, silent), *await _examine_cluster(node)]
        findings += await check_policies(node, [*s3_actions, *admin_actions(context.operations)])
        findings += await check_buckets(
            node.store,
            has_dialect=dialect is not None,
            has_old_imports=node.core.layout.formed_level < FOURTH_LEVEL,
        )
        ordered = []
        for check in get_args(CheckName):
            results = [finding for finding in findings if finding.check == check]
            if not results:
                results.append(CheckResult(check, "ok", _ALL_IS_WELL[check]))
            ordered += results
        return Diagnosis(ordered, systems)

    return AdminOperation(GetDiagnosis, diagnose)


async def _examine(node: Node, config: Config) -> Diagnosis:
    core = node.core
    name = name_of(core.layout, core.me)
    directories = await _inspect_drives(node)

    def examine_machine() -> Diagnosis:
        state = find_state_directory(config, expand_drives(config.drives))
        system = describe_system(name, state)
        mounts = read_mounts()
        findings = [
            *check_limits(config, system.open_files),
            *check_mounts(mounts, directories),
            *check_certificates(config, state, core.runtime.wall_ms()),
        ]
        return Diagnosis(findings, [system])

    machine = await trio.to_thread.run_sync(examine_machine, abandon_on_cancel=True)
    findings = [*machine.findings, *await _check_audit_log(node)]
    unknown = find_unknown_variables(os.environ)
    findings += [CheckResult("nodes", "warning", variable.describe()) for variable in unknown]
    findings += await examine_disks(node)
    findings += check_storage_load(await collector_of(node).read_storage_load())
    if fault := warn_of_state_fault(node):
        findings.append(CheckResult("health", "warning", fault))
    if outdated := node.describe_outdated_secrets():
        findings.append(CheckResult("backup", "error", outdated))
    elif unchecked := node.describe_unchecked_key():
        findings.append(CheckResult("backup", "warning", unchecked))
    return Diagnosis([replace(finding, node_name=name) for finding in findings], machine.nodes)


async def _inspect_drives(node: Node) -> list[InspectedDrive]:
    """Inspects the drives in service. One that hangs or fails is left out, because the check "health" reports it."""
    inspected: list[InspectedDrive] = []

    async def inspect(drive: Drive) -> None:
        with suppress(OSError):
            work = partial(inspect_drive_directory, (await drive.status()).path)
            inspected.append(await trio.to_thread.run_sync(work, abandon_on_cancel=True))

    with trio.move_on_after(_DISK_SECONDS):
        async with trio.open_nursery() as nursery:
            for drive in node.drives:
                if drive.state in ANSWERING:
                    nursery.start_soon(inspect, drive)
    return sorted(inspected, key=lambda directory: directory.path)


def compare_systems(systems: Sequence[NodeSystem], silent: Sequence[str]) -> Iterator[CheckResult]:
    """Yields what only a comparison of all nodes can show. `silent` names those that did not answer. Pure."""
    for name in silent:
        yield CheckResult(
            "nodes", "error", "it does not answer, so nothing was checked on it", name
        )
    if len({system.version for system in systems}) > 1:
        listed = ", ".join(f"{system.node_name} has {system.version}" for system in systems)
        yield CheckResult("nodes", "warning", f"the versions differ ({listed}): finish the upgrade")
    backups = {system.backup for system in systems}
    if "current" not in backups:
        problem = (
            "the master key or the certificate authority was replaced after the last backup"
            if "outdated" in backups
            else "no node that answers knows of a backup of the cluster's secrets"
        )
        advice = "run `storectl cluster backup FILE`, and keep the file elsewhere"
        yield CheckResult("backup", "warning", f"{problem}: {advice}")


async def _examine_cluster(node: Node) -> list[CheckResult]:
    """Sorts the warnings of the cluster's status into the checks, and adds those about clocks."""
    drives = await node.core.drive_statuses()
    status = await describe_cluster(node)
    findings = []
    if problem := describe_unequal(node.layout, drives):
        findings.append(CheckResult("drives", "warning", problem))
    clock_problems = node.core.clock_watch.problems().values()
    findings += [CheckResult("clocks", "error", problem) for problem in clock_problems]
    reported = {finding.message for finding in findings}
    # The node reports these two when it examines itself.
    reported |= {node.describe_outdated_secrets(), warn_of_state_fault(node)}
    findings += [
        CheckResult("health", "warning", text) for text in status.warnings if text not in reported
    ]
    return [*check_service(status), *findings]


def check_service(status: ClusterStatus) -> Iterator[CheckResult]:
    """Yields what makes requests fail now, and the clocks that differ from that of the answering node. Pure."""
    if not status.has_quorum:
        yield CheckResult("health", "error", f"a quorum is lost: {status.reason}")
    if status.unreadable.objects:
        yield CheckResult(
            "health", "error", "some objects are unreadable: `storectl heal status` lists them"
        )
    if any(tier.lost for tier in status.tiers or ()):
        yield CheckResult(
            "health", "error", "copies on a tier are lost: `storectl heal status` lists them"
        )
    asked = next(
        (member.name for member in status.nodes if member.is_asked), "the node that was asked"
    )
    for member in status.nodes:
        ahead_ms = member.clock_ahead_ms or 0
        if abs(ahead_ms) > _SKEW_MS:
            offset = f"{abs(ahead_ms) / 1000:.1f} s {'ahead of' if ahead_ms > 0 else 'behind'}"
            problem = f"its clock is {offset} that of {asked}: synchronize the machines with NTP"
            yield CheckResult("clocks", "warning", problem, member.name)


async def _check_audit_log(node: Node) -> list[CheckResult]:
    """Reports failing targets, and lost records. The meter also has those of gateways that have ended."""
    answers = (await node.core.ask_processes(CheckAuditLog())).values()
    problems = list(dict.fromkeys(problem for answer in answers for problem in answer))
    readings = await collector_of(node).read_processes()
    for (target, result), (records,) in readings.get(AUDIT_RECORDS.name, {}).items():
        if result == "lost" and records:
            problems.append(f"the audit {target} has missed {records:.0f} records since the start")
    return [CheckResult("audit", "error", problem) for problem in problems]
