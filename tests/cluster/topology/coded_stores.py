"""Builds layouts whose code can change."""

from msgspec.structs import replace

from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import DriveEntry
from cluster.topology.changes.system_set import list_system_drives
from tests.support.topology.inventories import TB
from tests.support.topology.layouts import drive_ref, make_layout


def store(nodes, drives, k, m):
    """Returns a store that lists all drives, and has one partition on the first of them."""
    refs = [drive_ref(node + 1, index) for node in range(nodes) for index in range(drives)]
    entries = tuple(DriveEntry(ref.drive, ref.node, TB) for ref in refs)
    layout = make_layout(nodes, drives, k, m)
    return list_system_drives(replace(layout, feature_level=SUPPORTED_LEVEL, drives=entries))
