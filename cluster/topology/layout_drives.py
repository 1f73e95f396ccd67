"""Resolves the drive references in a layout to local and remote Drive objects."""

from collections.abc import Callable, Mapping, Sequence

from cluster.base.errors import UnavailableError
from cluster.base.ids import DriveId, NodeId, PartitionId
from cluster.drive_lifecycle.absent_drive import AbsentDrive
from cluster.drive_lifecycle.lost_drive import LostDrive
from cluster.drives.drive import ANSWERING, Drive, DriveStatus
from cluster.drives.replacement_drive import ReplacementDrive
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM, DriveRef, Partition
from cluster.layout.votes import voters_of
from cluster.rpc.drive import RemoteDrive
from cluster.rpc.node import RemoteNode
from cluster.topology.changes.drive_list import find_swapped_out


class LayoutDrives:
    """A cache of each partition's drives. A change builds new lists, so requests in flight keep using the old ones."""

    def __init__(
        self,
        me: NodeId | None,
        layout: Callable[[], Layout],
        own: Callable[[], Mapping[DriveId, Drive]],
        peer: Callable[[NodeId], RemoteNode],
        make_remote: Callable[..., Drive] = RemoteDrive,
    ) -> None:
        """`own` returns this node's drives, and must return a new mapping after each change.

        `me` is None in a gateway, for which all drives are remote. `make_remote` takes the arguments of RemoteDrive.
        """
        self._make_remote = make_remote
        self._me = me
        self._layout = layout
        self._own = own
        self._peer = peer
        self._made_for: tuple[Layout, Mapping[DriveId, Drive]] | None = None
        self._members: dict[PartitionId, Sequence[Drive]] = {}
        self._shard_drives: dict[PartitionId, Sequence[Drive]] = {}
        self._given_up: set[DriveId] = set()

    def members_of(self, partition: PartitionId) -> Sequence[Drive]:
        """Returns the drives that accept the states of a partition or of the system set, as in `Voters.refs`.

        Raises UnavailableError if the partition is not in this node's layout yet.
        """
        layout = self._refresh()
        drives = self._members.get(partition)
        if drives is None:
            try:
                refs = voters_of(layout, partition).refs
            except KeyError:
                raise UnavailableError(f"partition {partition} is not known here yet") from None
            drives = [self._find(ref, index) for index, ref in enumerate(refs)]
            self._members[partition] = drives
        return drives

    def drives_of(self, partition: PartitionId) -> Sequence[Drive]:
        """Returns the drives that hold the shards of a partition, by position. Raises as `members_of` does."""
        members = self.members_of(partition)
        if partition == SYSTEM:
            return members
        drives = self._shard_drives.get(partition)
        if drives is None:
            drives = self._join_former(self._layout().partition(partition), members)
            self._shard_drives[partition] = drives
        return drives

    def _join_former(self, partition: Partition, members: Sequence[Drive]) -> list[Drive]:
        """Wraps each drive that may still lack shards, so that reads fall back to its predecessor."""
        drives = list(members[: len(partition.positions)])
        for number, position in enumerate(partition.positions):
            if position.previous is not None and not position.data_complete:
                former = self._find(position.previous, number)
                drives[number] = ReplacementDrive(drives[number], former)
        return drives

    def drive(self, ref: DriveRef) -> Drive:
        """Returns the drive for a reference, which may come from any layout."""
        return self._find(ref, 0)

    def free_drives(self) -> dict[NodeId, list[DriveId]]:
        """Returns, for each active node, the drives that it has reported and that are not in the layout yet."""
        layout = self._layout()
        placed = {ref.drive for ref in layout.all_drives()}
        free = {}
        for entry in layout.nodes:
            is_own = entry.node == self._me
            drives = self._own().keys() if is_own else self._peer(entry.node).drives
            if entry.state == "active":
                free[entry.node] = sorted(drive for drive in drives if drive not in placed)
        return {node: drives for node, drives in free.items() if drives}

    def find_departed(self) -> set[DriveId]:
        """Returns the retiring drives that no node reports as free. Lists show them only while they hold data."""
        retiring = {entry.drive for entry in self._layout().drives if entry.state == "retiring"}
        return retiring.difference(*self.free_drives().values())

    def find_down(self) -> set[DriveId]:
        """Returns the drives of the layout that are out of service or unreachable."""
        refs = self._layout().all_drives()
        return {ref.drive for ref in refs if self.drive(ref).state not in ANSWERING}

    def find_dropped(self) -> set[DriveId]:
        """Returns the drives of the layout that their nodes are known to have removed permanently."""
        layout = self._layout()
        own = self._own()

        def is_denied(ref: DriveRef) -> bool:
            if ref.node == self._me:
                return ref.drive not in own
            return self._peer(ref.node).has_dropped(ref.drive)

        denied = {ref.drive for ref in layout.named_drives.values() if is_denied(ref)}
        if not denied:
            return denied
        return denied - find_swapped_out(layout, denied)

    def _refresh(self) -> Layout:
        """Returns the current layout, after emptying the caches if it or this node's drives have changed."""
        layout = self._layout()
        own = self._own()
        made_for = self._made_for
        if made_for is None or made_for[0] is not layout or made_for[1] is not own:
            self._made_for = layout, own
            self._members.clear()
            self._shard_drives.clear()
            self._given_up = layout.given_up
        return layout

    def _find(self, ref: DriveRef, position: int) -> Drive:
        """Returns the drive for a reference, wrapped as a LostDrive if a forced recovery has given it up."""
        self._refresh()
        drive = self._connect(ref, position)
        return LostDrive(drive) if ref.drive in self._given_up else drive

    def _connect(self, ref: DriveRef, position: int) -> Drive:
        """Returns a remote drive, a drive of this node, or a stand-in for one that this node no longer has."""
        if ref.node != self._me:
            return self._make_remote(self._peer(ref.node), ref.drive, position=position)
        drive = self._own().get(ref.drive)
        if drive is not None:
            return drive
        reason = "the layout names a drive of this node that it does not have"
        return AbsentDrive(DriveStatus.missing(ref.drive, reason))
