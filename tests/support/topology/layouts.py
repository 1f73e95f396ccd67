"""Layouts for tests."""

from functools import partial

from msgspec.structs import replace

from cluster.base.ids import ClusterId, DriveId, NodeId
from cluster.layout.document import Layout
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.layout.partitions import SYSTEM, DriveRef, Partition, Position
from cluster.topology.changes.positions import (
    PositionRef,
    activated,
    change_positions,
    completed,
    position_at,
)
from cluster.topology.formation import interleave

CLUSTER = ClusterId(b"c" * 16)


def drive(number: int) -> DriveId:
    return DriveId(number.to_bytes(16, "big"))


def drive_ref(node: int, index: int) -> DriveRef:
    """Drive `index` of a node."""
    return DriveRef(drive(node * 1000 + index), NodeId(node))


def make_layout(
    nodes: int, drives: int, k: int, m: int, *, partitions: int = 1, system: int = 0
) -> Layout:
    """Returns a layout of `nodes` nodes, with ids from 1 and `drives` drives each. No two partitions share a drive.

    The first `system` drives are the system set. With 0, the drives of the first partition are.
    """
    order = interleave(
        {NodeId(i + 1): [drive_ref(i + 1, d).drive for d in range(drives)] for i in range(nodes)}
    )
    n = k + m
    assert len(order) >= partitions * n
    positions = tuple(Position(ref.drive, ref.node) for ref in order)
    bits = partitions.bit_length() - 1
    built = tuple(
        Partition(0, positions[index * n : (index + 1) * n], index=index, bits=bits)
        for index in range(partitions)
    )
    layout = Layout(
        epoch=1,
        cluster=CLUSTER,
        nodes=tuple(
            NodeEntry(NodeId(i + 1), f"10.0.0.{i + 1}:9001", supported_level=SUPPORTED_LEVEL)
            for i in range(nodes)
        ),
        partitions=built,
        system_set=0,
        k=k,
        m=m,
        codec="isa_l_rs_cauchy/8",
        feature_level=SUPPORTED_LEVEL,
        formed_level=SUPPORTED_LEVEL,
    )
    if system:
        layout = replace(layout, system_set=SYSTEM, system=tuple(order[:system]))
    return layout


def with_system_apart(layout: Layout) -> Layout:
    """Moves the system set to a drive without a position, so that all positions may rebuild."""
    return replace(layout, system_set=SYSTEM, system=(drive_ref(1, 99),))


def designate(layout, target, replacement):
    """Returns the next layout, in which a position names the drive that is to take it over, or none."""
    position = replace(position_at(layout, target), learner=replacement)
    return change_positions(layout, {target: lambda *_: position})


def activate(layout, target, evidence):
    """Returns the next layout, in which one rebuilding position votes."""
    return change_positions(layout, {target: partial(activated, evidence=evidence)})


def complete_data(layout, target):
    """Returns the next layout, in which one position has all its shards."""
    return change_positions(layout, {target: completed})


def one_set(refs) -> tuple[Partition, ...]:
    """Returns the partitions of a store whose only set has these drives, each given as its id and its node."""
    return (Partition(0, tuple(Position(*ref) for ref in refs)),)


def list_positions(layout: Layout):
    """Yields every position of the layout."""
    for partition in layout.partitions:
        for number, position in enumerate(partition.positions):
            yield PositionRef(partition.id, number), position
