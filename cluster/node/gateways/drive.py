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
    """The Drive implementation for it. Without `files`, as in the simulator, everything goes by RPC."""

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
        """See Drive."""
        return None

    @property
    def cost(self) -> float:
        """See Drive."""
        return 0.0 if self._node.is_up else math.inf

    def open_stage(self, header: ShardHeader, size_hint: int, *, for_repair: bool = False) -> Stage:
        """See Drive."""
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
        """See Drive."""
        files = self._files if self.state in ANSWERING else None
        if files is not None and (first or sum(lengths) > files.row_bytes):
            blocks = await files.read(self.drive_id, header, first, lengths, into)
            if blocks is not None:
                return blocks
        return await super().read_blocks(header, first, lengths, into)

    def find_local(self, header: ShardHeader) -> LocalShard | None:
        """See Drive."""
        if self._files is None or self.state not in ANSWERING:
            return None
        return self._files.find(self.drive_id, header)
