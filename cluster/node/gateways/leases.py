"""The storage process's side of the shard files that one gateway writes (ADR 24)."""

import os
from collections.abc import Callable, Mapping

from cluster.base.ids import DriveId
from cluster.drives.drive import Drive, DriveError, DriveFullError, DriveState
from cluster.engine.local.drive import LocalDrive
from cluster.engine.local.shards.lease import ShardLease
from cluster.node.gateways.messages import (
    BeginLease,
    DriveActivity,
    EndLease,
    FileReply,
    FileRequest,
    FileRequests,
    SyncLease,
)


class GatewayLeases:
    """The leases of one gateway, by the numbers that it has chosen. Only a SyncLease waits for a disk."""

    def __init__(self, drives: Callable[[], Mapping[DriveId, Drive]]) -> None:
        self._drives = drives
        self._leases: dict[int, ShardLease] = {}
        # The drives on which the gateway has a long call. They may have left service since.
        self._busy: dict[DriveId, LocalDrive] = {}

    async def answer(self, batch: FileRequests) -> list[FileReply]:
        """Executes the requests in order, and returns a reply for each."""
        return [await self._answer(request) for request in batch.requests]

    def revoke_all(self) -> None:
        """Ends the leases of a gateway that has exited."""
        while self._leases:
            _, lease = self._leases.popitem()
            lease.revoke()
        while self._busy:
            _, drive = self._busy.popitem()
            drive.note_activity(self, 0, 0.0)

    async def _answer(self, request: FileRequest) -> FileReply:
        """Executes one request. A DriveError goes into the reply, which always has the drive's present state."""
        drive = self._drives().get(request.drive)
        granted = None
        failure = None
        try:
            match request, drive:
                case EndLease() as end, _:
                    self._end(end)
                case BeginLease() as begin, LocalDrive() as local:
                    granted = self._begin(local, begin)
                case SyncLease() as sync, _:
                    await self._find(sync.number).sync_in_group()
                case DriveActivity() as activity, _:
                    self._note_activity(self._busy.pop(request.drive, drive), activity)
        except DriveError as error:
            failure = error
        state = DriveState.MISSING if drive is None else drive.state
        if granted is not None:
            root = os.fsencode(granted.root)
            syncs = granted.syncs
            return FileReply(state, root, is_slow=syncs.is_slow, in_group=syncs.is_wanted)
        if failure is None:
            return FileReply(state)
        return FileReply(state, error=str(failure), is_full=isinstance(failure, DriveFullError))

    def _note_activity(self, drive: Drive | None, activity: DriveActivity) -> None:
        """Passes a gateway's reads and oldest running call on to a drive, for its throttle and its hang detection."""
        if isinstance(drive, LocalDrive):
            drive.note_activity(self, activity.reads, activity.oldest_seconds, activity.bodies)
            if activity.oldest_seconds:
                self._busy[activity.drive] = drive

    def _begin(self, drive: LocalDrive, request: BeginLease) -> ShardLease | None:
        """Grants a lease, or returns None if the shard has to be sent by RPC. Raises DriveError."""
        lease = drive.lease_shard(request.header, request.size_hint)
        if lease is not None:
            self._leases[request.number] = lease
        return lease

    def _find(self, number: int) -> ShardLease:
        if number not in self._leases:
            raise DriveError("the lease was not granted")
        return self._leases[number]

    def _end(self, request: EndLease) -> None:
        """Commits the shard of a lease, or releases it. Raises DriveError if the gateway reports a failed call."""
        lease = self._find(request.number)
        del self._leases[request.number]
        if request.sync_seconds:
            lease.syncs.note_sync(request.sync_seconds)
        if request.durable_bytes is not None:
            lease.commit(request.durable_bytes)
            return
        lease.release(has_file=request.has_file)
        if request.errno:
            raise lease.report(OSError(request.errno, os.strerror(request.errno)))
