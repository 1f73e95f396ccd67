"""A drive of a gateway's own node. Its index is reached by RPC, and its shard files directly."""

import math
from collections.abc import Sequence

from cluster.base.ids import DriveId
from cluster.drives.drive import ANSWERING, LocalShard, Stage
from cluster.drives.inflow import Inflow
from cluster.erasure.shard_format import ShardHeader
from cluster.node.gateways.leased_stage import LeasedStage
from cluster.node.gateways.shard_files import ShardFiles
from cluster.rpc.drive import RemoteDrive
from cluster.rpc.node import RemoteNode


class OwnNodeDrive(RemoteDrive):
    """A drive of this node, as a gateway uses it. Without `files`, as in the simulator, everything goes by RPC."""

    def __init__(
        self,
        node: RemoteNode,
        drive_id: DriveId,
        files: ShardFiles | None,
        *,
        position: int = 0,
    ) -> None:
        super().__init__(node, drive_id, position=position)
        self._files = files

    @property
    def inflow(self) -> Inflow | None:
        """Always None, because no network link lies between a gateway and the drives of its node."""
        return None

    @property
    def cost(self) -> float:
        """The round-trip time as in Drive, which is 0 while the storage process answers, and otherwise infinite."""
        return 0.0 if self._node.is_up else math.inf

    def open_stage(self, header: ShardHeader, size_hint: int, *, for_repair: bool = False) -> Stage:
        """Begins a shard as in Drive. The gateway writes its file itself if it knows the drive's directory."""
        stage = super().open_stage(header, size_hint, for_repair=for_repair)
        if self._files is None or self.drive_id not in self._files.paths:
            return stage
        return LeasedStage(self._files, self._node, self.drive_id, header, size_hint, stage)

    async def read_blocks(
        self,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        into: Sequence[memoryview] | None = None,
    ) -> Sequence[memoryview]:
        """Reads blocks as in Drive, from the shard's file if possible, and otherwise by RPC."""
        files = self._files if self.state in ANSWERING else None
        # A shard that is small enough may be in the index, which only the storage process can read.
        if files is not None and (first or sum(lengths) > files.row_bytes):
            blocks = await files.read(self.drive_id, header, first, lengths, into)
            if blocks is not None:
                return blocks
        return await super().read_blocks(header, first, lengths, into)

    def find_local(self, header: ShardHeader) -> LocalShard | None:
        """Returns direct access to the shard's file as in Drive, or None if the drive cannot be read directly."""
        if self._files is None or self.state not in ANSWERING:
            return None
        return self._files.find(self.drive_id, header)
