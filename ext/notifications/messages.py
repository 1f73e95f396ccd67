"""Makes the messages for a batch of changes, each in the dialect of the rule that it has matched."""

from collections.abc import Sequence
from contextlib import suppress

import msgspec

from cluster.base.errors import NotFoundError
from cluster.base.supervision import run_for_each
from cluster.feed.model import ObjectChange
from cluster.node.core import Core
from cluster.objects.model import NULL_VERSION, Bucket
from cluster.register.records import ChangeKind
from ext.notifications.dialects import EventDialect, EventFacts, dialect_in, find_dialect
from ext.notifications.events import OWN_DIALECT, events_of, message_id_of
from ext.notifications.senders.base import Notification, TargetDownError
from s3.encryption.digests import is_encrypted
from s3.objects.metadata import ObjectMeta, decode

_PARALLEL_READS = 16


class MessageMaker:
    """Makes the messages of one node. `region` is the configured one, and `dialects` are those of its extensions."""

    def __init__(self, core: Core, region: str, dialects: Sequence[EventDialect]) -> None:
        self._core = core
        self._region = region
        self._dialects = (OWN_DIALECT, *dialects)

    async def make(
        self, changes: Sequence[ObjectChange]
    ) -> list[tuple[ObjectChange, Notification]]:
        """Returns each change with its message. Raises UnavailableError, or TargetDownError for an unknown dialect."""
        one_of_each_bucket = {change.bucket_id: change for change in changes}
        buckets = {
            bucket_id: await self._find_bucket(change)
            for bucket_id, change in one_of_each_bucket.items()
        }
        metas: dict[ObjectChange, ObjectMeta | None] = {}

        async def read(change: ObjectChange) -> None:
            metas[change] = await self._find_meta(buckets[change.bucket_id], change)

        wanted = [change for change in changes if self._dialect_of(change).needs_meta]
        await run_for_each(wanted, read, _PARALLEL_READS)
        events = await events_of(changes, self._core.key_encryption_keys)
        made = []
        for change, event in zip(changes, events, strict=True):
            bucket = buckets[change.bucket_id]
            facts = EventFacts(
                change=change,
                event=event,
                region=self._region,
                owner=bucket.owner if bucket else "",
                meta=metas.get(change),
            )
            body = msgspec.json.encode(self._dialect_of(change).message(facts))
            subject = f"{event.bucket}/{event.key}"
            made.append((change, Notification(message_id_of(change), subject, body)))
        return made

    def _dialect_of(self, change: ObjectChange) -> EventDialect:
        name = dialect_in(change.label)
        dialect = find_dialect(self._dialects, name)
        if dialect is None:
            raise TargetDownError(
                f"events of bucket {change.bucket} need the extension {name}: add it to "
                "node.extensions on all nodes"
            )
        return dialect

    async def _find_bucket(self, change: ObjectChange) -> Bucket | None:
        """Returns a record of a change's bucket, which may be outdated, or None if the bucket was deleted."""
        bucket = self._core.store.known_bucket(change.bucket)
        if bucket is None or bucket.bucket_id != change.bucket_id:
            with suppress(NotFoundError):
                bucket = await self._core.store.get_bucket(change.bucket)
        return bucket if bucket and bucket.bucket_id == change.bucket_id else None

    async def _find_meta(self, bucket: Bucket | None, change: ObjectChange) -> ObjectMeta | None:
        """Returns the attributes of a change's version, and never those of one that has replaced it."""
        if bucket is None or change.delete_marker or change.kind is ChangeKind.REMOVED:
            return None
        version_id = change.version_id or NULL_VERSION
        try:
            stored = await self._core.store.get(bucket, change.key, version_id)
        except NotFoundError:
            return None
        version = stored.version
        if version.version_ballot.pack() > change.sequencer:
            return None
        # The sequencer of a read is from the end of the download, when the version may have been replaced already.
        compares_etag = change.kind is ChangeKind.READ and not is_encrypted(version.etag)
        if compares_etag and version.etag != change.etag:
            return None
        return decode(version.attributes)
