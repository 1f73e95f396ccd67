"""Finishes the deletion of a bucket: fences it against further writes, then removes its record if it is empty.

Any request that finds an unfinished deletion finishes it, because the request that began it may have died. Several
nodes can do so concurrently. They all use the same operation id, which the register's op ring records, so each of them
can determine the outcome.
"""

import contextlib

import attrs
import msgspec
import trio

from cluster.base.clock import Ballot
from cluster.base.errors import (
    ClusterError,
    CorruptRowError,
    PreconditionError,
    QuorumError,
    StaleBucketError,
    UnavailableError,
)
from cluster.base.ids import BucketId, OpId, RowKey
from cluster.feed.outboxes import flush_bucket
from cluster.layout.partitions import KeySpace
from cluster.metadata.register_client import RegisterClient
from cluster.metadata.scan import Scanner, Span
from cluster.objects.buckets.fence import fence_cover
from cluster.objects.buckets.records import BucketRecord, record_ref, write_bucket
from cluster.register.eras import ANY_EPOCH, next_bucket_epoch
from cluster.register.keys import end_of, object_row
from cluster.register.messages import Fence
from cluster.register.mutations import DeleteVersion, HeadIs
from cluster.register.records import decode_outline


@attrs.define
class _Running:
    """A deletion that a task of this process is finishing."""

    ended: trio.Event = attrs.field(factory=trio.Event)
    has_result: bool = False  # still False after `ended` if the task was cancelled
    is_gone: bool | None = None
    error: ClusterError | None = None


class Deletions:
    """The deletions in progress. One task finishes each of them, and concurrent requests share its result."""

    def __init__(self, registers: RegisterClient) -> None:
        self._registers = registers
        self._running: dict[Ballot, _Running] = {}

    async def finish(self, name: str, record: BucketRecord, version_ballot: Ballot) -> bool | None:
        """Finishes the deletion that marked the bucket's record at the ballot `version_ballot`. Raises ClusterError.

        Returns:
            True if the bucket was removed, False if it was not empty, and None if the deletion ended so long ago that
                the op ring no longer shows its outcome.
        """
        while (running := self._running.get(version_ballot)) is not None:
            await running.ended.wait()
            if running.error is not None:
                raise UnavailableError(f"bucket {name} is being deleted") from running.error
            if running.has_result:
                return running.is_gone
        running = self._running[version_ballot] = _Running()
        try:
            running.is_gone = await self._remove_if_empty(name, record, version_ballot)
            running.has_result = True
        except ClusterError as error:
            running.error = error
            raise
        finally:
            del self._running[version_ballot]
            running.ended.set()
        return running.is_gone

    async def _remove_if_empty(
        self, name: str, record: BucketRecord, version_ballot: Ballot
    ) -> bool | None:
        """Removes the record of an empty bucket, or takes the mark off any other. Returns the same as `finish`."""
        try:
            if await self._is_empty(name, record):
                await self._flush_changes(record)
                await self._remove(name, record, version_ballot)
                return True
            # The fence that `_is_empty` has raised stays, so the bucket continues in the next epoch.
            restored = msgspec.structs.replace(
                record, deleting=False, epoch=next_bucket_epoch(record.epoch)
            )
            await write_bucket(
                self._registers, name, restored, HeadIs(version_ballot=version_ballot)
            )
        except PreconditionError, StaleBucketError:  # another node has finished it
            return await self._read_result(name, version_ballot)
        return False

    async def _is_empty(self, name: str, record: BucketRecord) -> bool:
        """Returns whether a bucket is empty, after making sure that no running write can change that.

        The fence and the scan must use the same layout. If they fail because it has changed, both are repeated.
        """
        while True:
            epoch = self._registers.layout().epoch
            try:
                return await self._fence_and_scan(record)
            except CorruptRowError:
                return False  # an unfinished deletion would block every request for the bucket
            except QuorumError:
                # This fetches a newer layout, if there is one.
                await self._registers.read(record_ref(self._registers, name))
                if self._registers.layout().epoch == epoch:
                    raise

    async def _fence_and_scan(self, record: BucketRecord) -> bool:
        """Makes the drives refuse writes from the current epoch of a bucket, and then returns whether it is empty."""
        registers = self._registers
        fence = Fence(bucket=record.bucket_id, bucket_epoch=next_bucket_epoch(record.epoch))
        cover = registers.directory.of_key_space(KeySpace.OBJECTS)
        fenced = await fence_cover(cover, fence, registers)
        # A read quorum of fenced drives intersects the accept quorum of every write at the old epoch.
        return await is_bucket_empty(registers.with_cover(fenced), record.bucket_id)

    async def _flush_changes(self, record: BucketRecord) -> None:
        """Queues the changes that the bucket's tombstones still hold, because they are about to be dropped (I23)."""
        if record.subscriptions is not None:
            await flush_bucket(self._registers, record.bucket_id)

    async def _remove(self, name: str, record: BucketRecord, version_ballot: Ballot) -> None:
        """Deletes the bucket's record, and then tells the drives that they may drop its rows."""
        registers = self._registers
        ref = record_ref(self._registers, name)
        await registers.commit(
            ref,
            DeleteVersion(),
            expect=(HeadIs(version_ballot=version_ballot),),
            op_id=_removal_of(version_ballot),
        )
        dead = Fence(
            bucket=record.bucket_id, bucket_epoch=next_bucket_epoch(record.epoch), dead=True
        )
        with contextlib.suppress(QuorumError):  # only a hint that the rows may be dropped
            cover = registers.directory.of_key_space(KeySpace.OBJECTS)
            await fence_cover(cover, dead, registers)

    async def _read_result(self, name: str, version_ballot: Ballot) -> bool | None:
        """Returns the outcome of a deletion that another node has finished, with the same values as `finish`.

        The op ring lists the latest writes of the register. If it still contains the write that began the deletion, it
        would also contain the removal.
        """
        ring = (await self._registers.read(record_ref(self._registers, name))).state.ring
        if any(applied.op_id == _removal_of(version_ballot) for applied in ring):
            return True
        if any(applied.ballot == version_ballot for applied in ring):
            return False
        return None


def _removal_of(version_ballot: Ballot) -> OpId:
    """Returns the id, equal on all nodes, of the operation that removes the record written at `version_ballot`."""
    return OpId(version_ballot.pack())


async def is_bucket_empty(registers: RegisterClient, bucket: BucketId) -> bool:
    """Returns whether a quorum of each partition shows no version or delete marker in a bucket.

    Raises:
        QuorumError: A partition has no read quorum.
        CorruptRowError: A row of the bucket is lost, or cannot be read.
        StaleBucketError: A drive knows that the bucket has been deleted.
    """
    low = object_row(bucket, b"")
    cursor: RowKey | None = low
    while cursor is not None:
        span = Span(start=cursor, stop=end_of(low), bucket_epoch=ANY_EPOCH)
        scanned, cursor = await Scanner(registers).scan(span, 100, only_live=False)
        if any(decode_outline(record.encoded) for record in scanned):
            return False
    return True
