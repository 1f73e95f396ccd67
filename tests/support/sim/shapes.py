"""The nodes and drives with which simulated stores begin, and their first layouts."""

import attrs
from msgspec.structs import replace

from cluster.base.ids import NodeId
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import DriveEntry, NodeEntry
from cluster.topology.formation import first_layout
from cluster.topology.planner.assignment import assign
from cluster.topology.planning import as_planned, disks_of, present_assignment


@attrs.frozen
class Shape:
    """The hardware of a store. Its drives are given to the nodes in turn.

    Attributes:
        nodes: The number of nodes.
        sizes: The capacity of each drive, in TiB. By default, there are k + m equal drives, and thus one partition.
        zones: A letter for the zone of each node, if there are zones.
        is_balanced: Whether the partitions already fit the sizes. A new store takes its drives for equally large, so
            otherwise the rebalancer moves partitions while the first requests run.
    """

    nodes: int = 3
    sizes: tuple[int, ...] = ()
    zones: str = ""
    is_balanced: bool = False

    @property
    def node_ids(self):
        return tuple(NodeId(number + 1) for number in range(self.nodes))

    def capacities(self, profile):
        """Returns the size of each drive in bytes."""
        return [size << 40 for size in self.sizes or [1] * profile.n]

    def form(self, cluster, drives, profile, *, machines=()):
        """Returns the first layout over these MemoryDrives. `machines` has a name for each node, or is empty."""
        blank = [""] * self.nodes
        named = zip(self.node_ids, machines or blank, self.zones or blank, strict=True)
        hosted = {
            NodeEntry(node, f"n{node}", machine=machine, zone=zone, supported_level=SUPPORTED_LEVEL):
                drives[node - 1 :: self.nodes]
            for node, machine, zone in named
        }  # fmt: skip
        ids = {entry: [drive.drive_id for drive in own] for entry, own in hosted.items()}
        layout = first_layout(cluster, ids, profile)
        return _balance(layout, hosted) if self.is_balanced else layout


# All of them fit 4+2 and 2+1. With four nodes, a coordinator may have no drive in the partition of its key.
CLUSTERS = (
    Shape(),
    Shape(3, (2, 2, 2, 1, 1, 1, 1, 1, 1), is_balanced=True),
    Shape(4, (2, 2, 1, 1, 2, 2, 1, 1), zones="abcc", is_balanced=True),
    Shape(4, (4, 4, 3, 2, 4, 3, 2, 2), is_balanced=True),
    Shape(4, (4, 4, 3, 1, 4, 4, 3, 1), zones="abcc"),
    Shape(4, (4, 4, 3, 3, 3, 3, 3, 1)),
)


def draw_shape(rng, shapes):
    """Returns one of the shapes. A scripted world has only one, and uses no random number for it."""
    return rng.choice(shapes) if len(shapes) > 1 else shapes[0]


def _balance(layout, hosted):
    """Returns the layout as it is when the rebalancer has measured the drives, and has made its moves."""
    entries = tuple(
        DriveEntry(drive.drive_id, entry.node, drive.capacity)
        for entry, drives in hosted.items()
        for drive in drives
    )
    listed = replace(layout, drives=entries)
    assignment = assign(disks_of(listed), present_assignment(listed))
    return as_planned(listed, assignment)
