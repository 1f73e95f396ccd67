"""The replication rules of a bucket, and the replication status of a version under them.

ext.replication sets the rules and carries them out. They are here because reads report the status, and because
lifecycle rules must not remove a version that is still waiting. Source: "Replication configuration file elements" and
"Getting replication status information", S3 User Guide.
"""

from collections.abc import Awaitable, Callable, Mapping
from hashlib import blake2b

import msgspec

from cluster.base.clock import MAX_SKEW_MS
from cluster.feed.model import FeedBacklog
from cluster.objects.model import Bucket, Version
from s3.buckets.extension_settings import ExtensionSetting
from s3.encryption.segments import CUSTOMER, KMS
from s3.objects.metadata import ObjectMeta, ReplicaState, decode

PENDING = "PENDING"
COMPLETED = "COMPLETED"
_FAILED = "FAILED"
# Rules write with the key of a remote, so setting them needs this action, as it needs iam:PassRole in AWS.
USE_REMOTE = "admin:UseRemote"
QUEUE_PREFIX = "replication:"  # of its queues in the change feed
SCAN_SUFFIX = ":scan"


class ReplicationRule(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A filter for versions, and the bucket to which they are sent. None stands for an absent element.

    Attributes:
        wrappers: The elements around the filter, outermost first, so that the rule reads back as it was written.
        since: The hybrid time after which all writes were announced to the rule. It is None for the moment between
            the two changes of the bucket that add a rule.
        account: The account that must own the destination bucket.
        since_wall_ms: The same moment as `since` by the wall clock, which dates the changes of tags.
    """

    rule_id: str
    enabled: bool
    bucket: str
    priority: int | None = None
    prefix: str | None = None
    tags: dict[str, str] = {}
    markers: bool | None = None  # DeleteMarkerReplication
    existing: bool | None = None  # ExistingObjectReplication
    kms_objects: bool | None = None  # SseKmsEncryptedObjects
    replica_changes: bool | None = None  # ReplicaModifications
    storage_class: str | None = None
    kms_key: str | None = None  # ReplicaKmsKeyID
    wrappers: tuple[str, ...] = ()
    since: int | None = None
    account: str | None = None
    since_wall_ms: int | None = None

    @property
    def sends_markers(self) -> bool:
        """Whether it replicates delete markers. That is the default in the older form of rules, without a Filter."""
        return not self.wrappers if self.markers is None else self.markers

    def covers(self, version: Version) -> bool:
        """Returns whether a version was written while the rule was in force, or the rule includes existing ones."""
        if self.existing:
            return True
        return self.since is not None and version.version_ballot.hlc > self.since


class Replication(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The replication configuration of a bucket.

    Attributes:
        remote: The name of the server that has all destination buckets.
        rules: In the order in which they were written.
        former: For each destination, the rules that were in force before the present ones.
    """

    remote: str
    rules: tuple[ReplicationRule, ...]
    former: tuple[ReplicationRule, ...] = ()

    @property
    def destinations(self) -> list[str]:
        """The sorted names of the buckets to which enabled rules send."""
        return sorted({rule.bucket for rule in self.rules if rule.enabled})

    def destination_id(self, destination: str) -> bytes:
        """Returns the 8 bytes that identify a destination bucket in the attributes of a version."""
        return blake2b(f"{self.remote}/{destination}".encode(), digest_size=8).digest()

    def account_of(self, destination: str) -> str:
        """Returns the account that the rules name as the owner of a destination bucket, or ""."""
        return next(rule.account or "" for rule in self.rules if rule.bucket == destination)

    def rules_about(self, destination: str, key: str) -> list[ReplicationRule]:
        """Returns the enabled rules for a destination bucket whose prefix a key has."""
        return [
            rule
            for rule in self.rules
            if rule.enabled and rule.bucket == destination and key.startswith(rule.prefix or "")
        ]

    def rule_for(
        self, destination: str, key: str, version: Version, meta: ObjectMeta
    ) -> ReplicationRule | None:
        """Returns the matching rule with the highest priority, or None if there is none or it excludes the version."""
        candidates = self.rules_about(destination, key)
        matching = (rule for rule in candidates if _has_tags(meta, rule.tags))
        rule = max(matching, key=lambda rule: rule.priority or 0, default=None)
        if rule is None or (version.delete_marker and not rule.sends_markers):
            return None
        if meta.encryption.algorithm == KMS and rule.kms_objects is False:
            return None
        return rule

    def is_pending(
        self, rule: ReplicationRule, key: str, version: Version, meta: ObjectMeta
    ) -> bool:
        """Returns whether the result of `rule_for` covers a version, or has inherited it from the former rules."""
        if rule.covers(version):
            return True
        since_ms = rule.since_wall_ms or rule.since  # for an older rule, this is only an estimate
        if not self.former or (since_ms is not None and meta.changed.tags_ms > since_ms):
            return False  # the tags that the former rules have seen are not known
        before = Replication(remote=self.remote, rules=self.former)
        former = before.rule_for(rule.bucket, key, version, meta)
        return former is not None and former.covers(version)


REPLICATION = ExtensionSetting("replication", Replication)


def write_queue(bucket: Bucket, replication: Replication, destination: str) -> str:
    """Returns the name of a destination's queue of writes."""
    return f"{QUEUE_PREFIX}{bucket.bucket_id.hex()}:{replication.destination_id(destination).hex()}"


def scan_queue(queue: str) -> str:
    """Returns the name of the queue of scans that belongs to a queue of writes."""
    return queue + SCAN_SUFFIX


def replica_state(meta: ObjectMeta, destination_id: bytes) -> ReplicaState | None:
    """Returns what has been recorded about a version's replica in one destination bucket."""
    return next((state for state in meta.replicas if state.destination == destination_id), None)


def replication_status(bucket: Bucket, key: bytes, version: Version) -> str:
    """Returns the worst status of a version among its destinations, or REPLICA, or "" if no rule sends it."""
    if version.is_replica:
        return "REPLICA"
    replication = REPLICATION.of(bucket) if bucket.attributes else None
    if replication is None:
        return ""
    meta = decode(version.attributes)
    statuses = set()
    for destination in replication.destinations:
        rule = replication.rule_for(destination, key.decode(), version, meta)
        state = replica_state(meta, replication.destination_id(destination))
        if rule is None or not (state or replication.is_pending(rule, key.decode(), version, meta)):
            continue
        if meta.encryption.algorithm == CUSTOMER or (state is not None and state.has_failed):
            return _FAILED
        statuses.add(COMPLETED if state is not None and state.is_current(meta) else PENDING)
    if PENDING in statuses:
        return PENDING
    return COMPLETED if statuses else ""


def awaits_replication(bucket: Bucket, key: bytes, version: Version) -> bool:
    """Returns whether a destination lacks a version that it should have, so that this may be the only copy.

    A version that was refused counts, because it is tried again. One with SSE-C does not, because it is never sent.
    """
    if replication_status(bucket, key, version) not in {PENDING, _FAILED}:
        return False
    return decode(version.attributes).encryption.algorithm != CUSTOMER


async def may_wait_from_earlier_rules(
    bucket: Bucket, key: bytes, version: Version, backlog: Callable[[], Awaitable[FeedBacklog]]
) -> bool:
    """Returns whether a version that is older than its rule may still be in a queue, from which it will be sent.

    Such a version may have no status, because only the last former rules are kept. It therefore counts as waiting for
    as long as its destination's queues hold any entry from before the rule. Raises the errors of `backlog`.
    """
    replication = REPLICATION.of(bucket) if bucket.attributes else None
    if replication is None or version.is_replica:
        return False
    meta = decode(version.attributes)
    for destination in replication.destinations:
        rule = replication.rule_for(destination, key.decode(), version, meta)
        state = replica_state(meta, replication.destination_id(destination))
        if rule is None or state is not None or rule.covers(version):
            continue
        queue = write_queue(bucket, replication, destination)
        measured = await backlog()
        for oldest_ms in measured.of(queue).oldest_ms, measured.of(scan_queue(queue)).oldest_ms:
            if oldest_ms is None:
                continue
            if rule.since is None or oldest_ms <= rule.since + MAX_SKEW_MS:
                return meta.encryption.algorithm != CUSTOMER
    return False


async def read_replication_backlog(
    backlog: Callable[[str], Awaitable[FeedBacklog]], prefix: str = QUEUE_PREFIX
) -> FeedBacklog:
    """Returns the backlogs of the queues whose names start with `prefix`. Raises the errors of `backlog`.

    Writes that overflow move to a queue of scans, and a scan moves its keys to other sets. One measurement can miss
    both the old and the new place, so the queues of scans are measured twice, and the older entry counts (I24).
    """
    first = await backlog(prefix)
    second = await backlog(prefix)
    scans = {
        name: queue for name, queue in second.subscribers.items() if name.endswith(SCAN_SUFFIX)
    }
    for name, later in scans.items():
        earlier = first.of(name)
        if earlier.oldest_ms is not None and earlier.oldest_ms < (later.oldest_ms or 0):
            scans[name] = earlier
    return FeedBacklog(first.as_of_ms, {**first.subscribers, **scans})


def _has_tags(meta: ObjectMeta, tags: Mapping[str, str]) -> bool:
    return all(meta.tags.get(name) == value for name, value in tags.items())
