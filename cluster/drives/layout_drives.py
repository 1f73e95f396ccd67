"""Resolves the drive references in a layout to local and remote Drive objects."""

from collections.abc import Callable, Mapping, Sequence

from cluster.base.errors import UnavailableError
from cluster.base.ids import DriveId, NodeId
from cluster.drives.drive import ANSWERING, Drive, DriveState, DriveStatus
from cluster.drives.remote.drive import RemoteDrive
from cluster.drives.remote.node import RemoteNode
from cluster.drives.slots.absent_drive import AbsentDrive
from cluster.drives.slots.lost_drive import LostDrive
from cluster.drives.succeeding_drive import SucceedingDrive
from cluster.layout.document import SYSTEM, DriveRef, ErasureSet, Layout
from cluster.layout.votes import voters_of


class LayoutDrives:
    """A cache of each set's drives. A change builds new lists, so requests in flight keep using the old ones."""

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
        self._me, self._layout, self._own, self._peer = me, layout, own, peer
        self._made_for: tuple[Layout, Mapping[DriveId, Drive]] | None = None
        self._lists: dict[int, Sequence[Drive]] = {}
        self._lost: set[DriveId] = set()

    def drives_of(self, set_id: int) -> Sequence[Drive]:
        """Returns the drives of a set by position or, for the system set, in the order of its voters.

        Raises UnavailableError if the set is not in this node's layout yet.
        """
        layout = self._refresh()
        drives = self._lists.get(set_id)
        if drives is None:
            try:
                refs = voters_of(layout, set_id).refs
            except KeyError:
                raise UnavailableError(f"set {set_id} is not known here yet") from None
            drives = [self._find(ref, set_id, index) for index, ref in enumerate(refs)]
            if set_id != SYSTEM:
                drives = self._join_former(layout.erasure_set(set_id), drives)
            self._lists[set_id] = drives
        return drives

    def _join_former(self, erasure_set: ErasureSet, drives: list[Drive]) -> list[Drive]:
        """Wraps each drive that may still lack shards, so that reads fall back to its predecessor."""
        return [
            SucceedingDrive(drive, self._find(position.previous, erasure_set.set_id, index))
            if position.previous is not None and not position.data_complete
            else drive
            for index, (position, drive) in enumerate(
                zip(erasure_set.positions, drives, strict=True)
            )
        ]

    def drive(self, ref: DriveRef, set_id: int = 0, position: int = 0) -> Drive:
        """Returns the drive for a reference, which may come from any layout."""
        return self._find(ref, set_id, position)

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

    def find_down(self) -> set[DriveId]:
        """Returns the drives of the layout that are out of service or unreachable."""
        refs = self._layout().all_drives()
        return {ref.drive for ref in refs if self.drive(ref).state not in ANSWERING}

    def find_dropped(self) -> set[DriveId]:
        """Returns the drives of the layout that their nodes are known to have removed permanently."""
        own, me = self._own(), self._me
        return {
            ref.drive
            for ref in self._layout().all_drives()
            if (
                ref.drive not in own
                if ref.node == me
                else ref.drive in self._peer(ref.node).dropped
            )
        }

    def _refresh(self) -> Layout:
        layout, own = self._layout(), self._own()
        made_for = self._made_for
        if made_for is None or made_for[0] is not layout or made_for[1] is not own:
            self._made_for = layout, own
            self._lists.clear()
            self._lost = layout.given_up
        return layout

    def _find(self, ref: DriveRef, set_id: int, position: int) -> Drive:
        self._refresh()
        drive = self._connect(ref, set_id, position)
        return LostDrive(drive, set_id, position) if ref.drive in self._lost else drive

    def _connect(self, ref: DriveRef, set_id: int, position: int) -> Drive:
        if ref.node != self._me:
            return self._make_remote(
                self._peer(ref.node), ref.drive, set_id=set_id, position=position
            )
        drive = self._own().get(ref.drive)
        if drive is not None:
            return drive
        status = DriveStatus(
            drive=ref.drive,
            path="-",
            set_id=set_id,
            position=position,
            usage=None,
            missing_shards=None,
            state=DriveState.MISSING,
            reason="the layout names a drive of this node that it does not have",
        )
        return AbsentDrive(status)
