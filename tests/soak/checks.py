"""The checks at the end of a soak, when the faults have passed and the clients have stopped."""

import json
import time
from collections.abc import Callable, Collection
from urllib.parse import unquote_plus

from cli.chaos.clients import CHAOS_BUCKET
from cli.chaos.records import Wrong
from cli.chaos.versions.client import VERSIONS_BUCKET
from cli.chaos.versions.model import Outcome, Put
from cli.client import send_request
from cluster.admin.api.buckets import ListBucketUsage
from cluster.register.age_rule import OP_TTL_MS
from s3.signatures.sigv4 import MAX_SKEW_SECONDS
from tests.soak.resources import MIB, disk_use
from tests.soak.stores import (
    COLD,
    DAY_SECONDS,
    EXPIRING,
    LOGS,
    REPLICA,
    REPLICATED,
    TIER,
    TIERED,
    WEBSITE,
)
from tests.support.replication.sites import catch_up

_PATIENCE_SECONDS = 240  # for background work
# The copy of an interrupted transition is kept until that can no longer take effect: for the time limit of a transfer
# of 3 MB (60 + 46 s) and the lifetime of its commit, and then for the grace period (30 s). Workers poll every 5 s.
_ABANDONED_COPY_SECONDS = 60 + 46 + OP_TTL_MS / 1000 + 30 + 15
_SMALLEST_TIERED = 128 << 10
_STORED_PER_BYTE = 1.6  # 4+2, with checksums


class FinalChecks:
    """Each check adds what is wrong to the cluster's list, and what it has covered to `counts`."""

    def __init__(self, stores, clients, probes, workload):
        self._stores, self._clients, self._probes = stores, clients, probes
        self._workload, self._s3 = workload, stores.s3
        self.counts: dict[str, int] = dict(probes.successes)

    def check_logs(self):
        """Checks that the access logs and the audit logs are still being written."""
        self.counts["recent access log objects"] = sum(
            abs(time.time() - one["LastModified"].timestamp()) < 2 * DAY_SECONDS
            for one in self._objects(LOGS)
        )
        audits = self._stores.root.glob("node*/audit.log*")
        self.counts["recent audit records"] = sum(
            path.read_text().count('"request"') for path in audits
        )

    def check_tier(self):
        """Waits until all large objects have moved, so that reading them means reading the tier."""

        def large():
            return [one for one in self._objects(TIERED) if one["Size"] >= _SMALLEST_TIERED]

        # An object from a clock that was ahead is not due before its date.
        latest = max((one["LastModified"].timestamp() for one in large()), default=0)
        time.sleep(min(max(0, latest - time.time()), MAX_SKEW_SECONDS))
        self._await_none(
            "was not moved to the tier",
            lambda: [one["Key"] for one in large() if one["StorageClass"] != TIER],
        )
        self.counts["objects read from the tier at the end"] = len(large())

    def check_replica(self):
        """Compares the current versions. The older ones expire, so the events of the remote vouch for them."""
        catch_up(self._stores.cluster.nodes[0], REPLICATED, _PATIENCE_SECONDS)
        ours, theirs = _current(self._s3, REPLICATED), _current(self._stores.remote_s3, REPLICA)
        self._report("differs in the replica", {key for key, _ in ours.items() ^ theirs.items()})
        self.counts["keys compared with the replica"] = len(ours)

    def check_expiry(self):
        """Checks that nothing is overdue. An object from a clock that was ahead is due later."""

        def overdue():
            return [
                one["Key"]
                for one in self._objects(EXPIRING)
                if one["LastModified"].timestamp() < ended + DAY_SECONDS
            ]

        ended = time.time()
        self._await_none("has not expired", overdue)

    def check_events(self):
        """Checks that the webhook has received every acknowledged change."""
        by_clients = [(client.bucket, *one) for client in self._clients for one in client.changes]
        left = {one["Key"] for one in self._objects(EXPIRING)}
        expected = {
            "changes notified": {(bucket, key, request) for bucket, key, request, _ in by_clients},
            "new versions notified": {
                (VERSIONS_BUCKET, key.name, operation.version_ids[0])
                for key in self._workload.keys
                for operation in key.operations
                if isinstance(operation, Put) and operation.outcome is Outcome.OK
            },
            "versions that arrived in the replica": {
                (REPLICA, key, version)
                for bucket, key, _, version in by_clients
                if bucket == REPLICATED
            },
            "expirations notified": {
                (EXPIRING, key, "LifecycleExpiration:Delete")
                for key in set(self._probes.expiring) - left
            },
        }
        self.counts |= {name: len(events) for name, events in expected.items()}
        missing = set().union(*expected.values())
        self._await_none("was not notified", lambda: missing - self._received())

    def _received(self):
        received = set()
        for post in self._stores.webhook.accepted.copy():
            (record,) = json.loads(post.body)["Records"]
            bucket, about = record["s3"]["bucket"]["name"], record["s3"]["object"]
            names = [record["eventName"], record["responseElements"].get("x-amz-request-id")]
            if "Created" in record["eventName"]:  # a version or a delete marker
                names.append(about.get("versionId"))
            received |= {(bucket, unquote_plus(about["key"]), name) for name in names}
        return received

    def check_usage(self):
        """Compares the counters on which quotas rely with the listings."""

        def is_right(usage):
            sizes = [one["Size"] for one in self._versions(usage.bucket) if "Size" in one]
            overhead = usage.bytes - sum(sizes)  # of encryption
            return usage.versions == len(sizes) and 0 <= overhead <= usage.bytes / 1000

        def miscounted():
            # After a crash, some versions of a key that has many may count twice (docs/internals/quotas.md).
            usages = send_request(self._stores.state, ListBucketUsage())
            return [one for one in usages if one.bucket != VERSIONS_BUCKET and not is_right(one)]

        for bucket in CHAOS_BUCKET, WEBSITE:
            self._s3.put_bucket_logging(Bucket=bucket, BucketLoggingStatus={})
        self._await_none("is miscounted", miscounted)

    def check_garbage(self):
        """Deletes everything. Only the shards of failed writes may be left, which are collected after a day."""
        for bucket in self._s3.list_buckets()["Buckets"]:
            self._empty(bucket["Name"])
        emptied = time.monotonic()
        self._await_none(
            "was left on the tier",
            lambda: [
                one["Key"]
                for one in self._stores.remote_s3.list_objects_v2(Bucket=COLD).get("Contents", ())
            ],
            _ABANDONED_COPY_SECONDS,
        )
        time.sleep(max(0.0, emptied + 45 - time.monotonic()))  # the grace period, and more
        failed = sum(client.failed_bytes for client in (*self._clients, self._probes))
        failed += self._stores.failed_bytes
        allowed = 1 + _STORED_PER_BYTE * failed / MIB

        def left():
            return disk_use(*(node.directory for node in self._stores.cluster.nodes))[
                "shards (MiB)"
            ]

        self._await_none(
            f"of shards are left of an empty store, but failed writes explain only {allowed:.0f} MiB",
            lambda: [f"{size:.0f} MiB"] if (size := left()) > allowed else [],
        )
        return (
            f"after deleting everything, {left():.1f} MiB of shards are left; "
            f"failed writes had {failed / MIB:.0f} MiB"
        )

    def _empty(self, bucket):
        s3 = self._s3
        for upload in s3.list_multipart_uploads(Bucket=bucket).get("Uploads", ()):
            s3.abort_multipart_upload(Bucket=bucket, Key=upload["Key"], UploadId=upload["UploadId"])
        versions = [{"Key": v["Key"], "VersionId": v["VersionId"]} for v in self._versions(bucket)]
        bypass = {"BypassGovernanceRetention": True} if bucket == VERSIONS_BUCKET else {}
        for at in range(0, len(versions), 100):
            batch = {"Objects": versions[at : at + 100]}
            for held in s3.delete_objects(Bucket=bucket, Delete=batch, **bypass).get("Errors", ()):
                where = {"Bucket": bucket, "Key": held["Key"], "VersionId": held["VersionId"]}
                s3.put_object_legal_hold(**where, LegalHold={"Status": "OFF"})
                s3.delete_object(**where, **bypass)

    def _objects(self, bucket):
        pages = self._s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
        return [one for page in pages for one in page.get("Contents", ())]

    def _versions(self, bucket):
        return _list_versions(self._s3, bucket)

    def _await_none(self, problem: str, find: Callable[[], Collection], seconds=_PATIENCE_SECONDS):
        deadline = time.monotonic() + seconds
        while (found := find()) and time.monotonic() < deadline:
            time.sleep(3)
        self._report(problem, found)

    def _report(self, problem, subjects):
        self._stores.cluster.wrong += [Wrong(str(subject), problem) for subject in subjects]


def _list_versions(s3, bucket):
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket)
    return [
        one
        for page in pages
        for kind in ("Versions", "DeleteMarkers")
        for one in page.get(kind, ())
    ]


def _current(s3, bucket):
    """Returns the id, the date and the data of the current version of each key. A delete marker has no data."""
    return {
        one["Key"]: (
            one["VersionId"],
            one["LastModified"],
            "Size" in one and s3.get_object(Bucket=bucket, Key=one["Key"])["Body"].read(),
        )
        for one in _list_versions(s3, bucket)
        if one["IsLatest"]
    }
