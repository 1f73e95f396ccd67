"""What the consumers of the change feed get. docs/internals/events-and-extensions.md describes the guarantees."""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence

import attrs
import msgspec

from cluster.base.ids import BucketId
from cluster.register.records import ChangeKind, PendingChange


class ObjectChange(msgspec.Struct, frozen=True, kw_only=True, array_like=True, gc=False):
    """One change of an object, as it is stored in the queue of a subscriber.

    Attributes:
        bucket: The name of the bucket, which may since have been deleted or created again.
        bucket_id: The id of the bucket, which is never reused.
        key: The object key.
        sequencer: 16 bytes that are unique to the change, and that sort later changes of its key after earlier ones.
        time_ms: When the commit began, by the wall clock of the node that coordinated it.
        kind: What happened to the version.
        cause: The name of the write's Cause.
        label: The label of the subscription that matched.
        version_id: The id of the version, or None for the null version. `version_text` gives its form in S3.
        delete_marker: Whether the version is a delete marker.
        size: The stored size of the version in bytes, which for an encrypted object is not what clients see.
        etag: The stored ETag of the version, to which the same applies.
        details: What the write's Cause has described.
    """

    bucket: str
    bucket_id: BucketId
    key: bytes
    sequencer: bytes
    time_ms: int
    kind: ChangeKind
    cause: str
    label: str = ""
    version_id: bytes | None = None
    delete_marker: bool = False
    size: int = 0
    etag: str = ""
    details: bytes = b""


def address_change(
    change: PendingChange, bucket_id: BucketId, key: bytes, label: str
) -> ObjectChange:
    """Returns a change in a record as its consumers get it."""
    return ObjectChange(
        bucket=change.bucket,
        bucket_id=bucket_id,
        key=key,
        sequencer=change.sequencer.pack(),
        time_ms=change.time_ms,
        kind=change.kind,
        cause=change.cause,
        label=label,
        version_id=change.version_id,
        delete_marker=change.delete_marker,
        size=change.size,
        etag=change.etag,
        details=change.details,
    )


class SubscriberUnavailableError(Exception):
    """The subscriber can take no changes now. The whole batch is offered again after a delay, and before later ones."""


# Processes a batch of one subscriber's changes, in order of their sequencers. It returns those that it could not
# process. They stay in the queue and are offered again after a delay, while later changes go ahead.
type Deliver = Callable[[str, Sequence[ObjectChange]], Awaitable[Collection[ObjectChange]]]


class QueueBacklog(msgspec.Struct, frozen=True):
    """What one subscriber has not processed yet. The numbers may be off by the changes that are in flight."""

    changes: int = 0
    # No pending change has an earlier `time_ms`; None if there is none.
    oldest_ms: int | None = None


class FeedBacklog(msgspec.Struct, frozen=True):
    """The backlogs of some subscribers, measured from the wall-clock time `as_of_ms` on. Empty ones are omitted."""

    as_of_ms: int
    subscribers: Mapping[str, QueueBacklog]

    def of(self, subscriber: str) -> QueueBacklog:
        """Returns the backlog of a subscriber."""
        return self.subscribers.get(subscriber, QueueBacklog())

    def high_water_ms(self, subscriber: str) -> int:
        """Returns a time such that the subscriber has processed the changes of all writes acknowledged before it.

        It is exact up to the differences between the wall clocks of the nodes (I24).
        """
        oldest_ms = self.of(subscriber).oldest_ms
        return self.as_of_ms if oldest_ms is None else min(self.as_of_ms, oldest_ms)


@attrs.frozen(kw_only=True)
class FeedSettings:
    """The intervals and limits of the change feed.

    Attributes:
        batch_seconds: The least time between two collections of changes, unless a record fills up.
        urgent_changes: The number of changes in one record that ends this wait.
        review_seconds: The interval at which a node determines what it leads, and looks for overdue changes.
        overdue_seconds: The age at which the leader collects a change that it was not told about.
        standby_seconds: How much longer each further drive of a partition waits before it does so.
        rescan_seconds: The interval at which a leader that has delivered changes looks for queues that it has missed.
        first_retry_seconds: The delay after a failed delivery. It doubles with each further failure.
        last_retry_seconds: The limit of that delay.
        max_queue_ratio: The fraction of a drive that all queues on it may take.
        max_queue_bytes: What the queues may take on each drive, however large those are.
    """

    batch_seconds: float = 0.25
    urgent_changes: int = 16
    review_seconds: float = 1.0
    overdue_seconds: float = 2.0
    standby_seconds: float = 10.0
    rescan_seconds: float = 60.0
    first_retry_seconds: float = 0.5
    last_retry_seconds: float = 30.0
    max_queue_ratio: float = 0.05
    max_queue_bytes: int = 16 << 30
