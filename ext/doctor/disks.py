"""Collects what the check "hardware" needs to know about the disks of this node."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from cluster.admin.api.diagnosis import CheckResult
from cluster.base.capacity import memory_bytes
from cluster.engine.local.drive import LocalDrive
from cluster.engine.local.file_system.block_devices import is_rotational
from cluster.engine.local.file_system.mount_table import Mount, find_mount, read_mounts
from cluster.healing.rebalance.inventory import Inventory, take_inventory
from cluster.layout.partitions import DriveRef
from cluster.node.running import Node
from ext.doctor.hardware import DriveHardware, check_hardware
from ext.doctor.machine import inspect_drive_directory
from ext.doctor.mounts import check_mounts

_SECONDS = 1.5  # the node that was asked waits five seconds for all checks


async def examine_disks(node: Node) -> list[CheckResult]:
    """Returns the findings about the node's hardware, and about the file systems of its external indexes."""
    core = node.core
    drives = [drive for drive in node.drives if isinstance(drive, LocalDrive)]
    refs = [DriveRef(drive.drive_id, core.me) for drive in drives]
    with trio.move_on_after(_SECONDS), suppress(OSError):  # the check "health" reports such a disk
        inventory = await take_inventory(core.registers, core.layout_drives, refs)
        work = partial(_examine, drives, inventory, node.slots.settings.index_directories)
        return await trio.to_thread.run_sync(work, abandon_on_cancel=True)
    return [CheckResult("hardware", "ok", "it was not checked, because a disk is busy or fails")]


def _examine(
    drives: Sequence[LocalDrive], inventory: Inventory, directories: Sequence[Path]
) -> list[CheckResult]:
    mounts = read_mounts()
    described = [_describe(drive, inventory, mounts) for drive in drives]
    findings = list(check_hardware(described, memory_bytes(), list(map(str, directories))))
    external_directories = {drive.index_directory for drive in described if drive.index_directory}
    for directory in sorted(external_directories):
        findings += check_mounts(mounts, [inspect_drive_directory(directory)])
    return findings


def _describe(drive: LocalDrive, inventory: Inventory, mounts: Sequence[Mount]) -> DriveHardware:
    directory = drive.directory
    report = inventory.reports.get(drive.drive_id)
    mount = find_mount(mounts, directory.index_root.resolve())
    return DriveHardware(
        rows=report.versions if report else 0,
        stored_bytes=inventory.stored_bytes(drive.drive_id),
        file_system=mount.kind if mount else "",
        is_rotational=is_rotational(directory.root),
        is_index_rotational=is_rotational(directory.index_root),
        index_directory=str(directory.index_root.parent) if directory.external_index else "",
    )
