"""What all steps of a migration share."""

from collections.abc import Awaitable, Callable, Mapping

import attrs
import trio

from cli.migrate.provenance import BucketBirth, Provenance
from cli.migrate.report import Finding, MigrationReport
from cli.migrate.source import MigrationSource
from ext.remotes.listing import ListedVersion
from s3.objects.lock import LockDefaults
from s3.remote import RemoteS3


@attrs.frozen(kw_only=True)
class Migration:
    """The two stores, the options and the report of one run.

    Attributes:
        parallel: How many keys are handled at once, and how many bodies are in transit at once.
        deletes: What the source does not have is deleted from the target.
        accepts_source: The operator lets the source prevail, although it is not the one that was copied before, or
            although clients have changed or deleted its copies.
        is_whole_store: The run is a backup or a restore, which also copies what S3 cannot express.
        is_quick: Versions that the target already has are not examined.
        verifies: The data of all versions is read from both sides and compared.
        is_dry_run: Nothing is changed.
        shares_targets: The target has the notification targets of the source, under the same names.
        is_from_minio: The source is MinIO, where ACLs have no effect and policies have another meaning.
        creates_buckets: A bucket that the target lacks is copied.
        no_destruction: Why no version of the target may be deleted, replaced or changed, or "" if that is allowed.
        lift_quotas: Removes the quotas that apply to a bucket of the target, if the run sets them again at its end.
    """

    source: MigrationSource
    target: RemoteS3
    report: MigrationReport
    parallel: int = 16
    deletes: bool = False
    accepts_source: bool = False
    is_whole_store: bool = False
    is_quick: bool = False
    verifies: bool = False
    is_dry_run: bool = False
    shares_targets: bool = False
    is_from_minio: bool = False
    creates_buckets: bool = True
    no_destruction: str = ""
    lift_quotas: Callable[[str], Awaitable[None]] | None = None
    transfers: trio.Semaphore = attrs.field(
        init=False,
        default=attrs.Factory(lambda self: trio.Semaphore(self.parallel), takes_self=True),
    )


@attrs.define(kw_only=True)
class BucketMigration:
    """A bucket that is being migrated.

    Attributes:
        is_versioned: The target bucket keeps versions.
        is_suspended: Its versioning is suspended, so an ordinary write replaces the null version.
        takes_ids: It keeps versions, and lets them keep the id "null" or a UUID.
        has_acls: The objects of the source may have ACLs, which this run does not copy.
        has_lock: The source bucket has Object Lock.
        new_locks: If given, a copy gets this default retention, instead of the lock of its original.
        has_order_keys: The source is a storectl cluster, so its version ids can be kept.
        has_gaps: The listing of the source has left something out, so what only the target has may be its copy.
        has_failed_keys: The target lacks something of a key.
        is_new: The target did not have the bucket before this run.
        is_known: An earlier run has copied this very bucket into the target.
        birth: When and as what the source bucket was created.
        target_headers: The target's response to HeadBucket, unless it `is_new`.
        provenance: The record that the target should have, or None if its versions are of unknown origin.
        stored_provenance: The record that it has.
        use: What that record said of the clients of the target, unless the run may disregard them.
        newest_ms: The date of the newest version that the listing of the source has shown so far.
        lift_encryption: Removes the target's default encryption, if the run sets that again after the versions.
    """

    run: Migration
    name: str
    is_versioned: bool = False
    is_suspended: bool = False
    takes_ids: bool = False
    has_acls: bool = False
    has_lock: bool = False
    new_locks: LockDefaults | None = None
    has_order_keys: bool = False
    has_gaps: bool = False
    has_failed_keys: bool = False
    is_new: bool = False
    is_known: bool = False
    birth: BucketBirth = attrs.field(factory=BucketBirth)
    target_headers: Mapping[str, str] = attrs.field(factory=dict)
    provenance: Provenance | None = None
    stored_provenance: Provenance | None = None
    use: Provenance = attrs.field(factory=Provenance)
    newest_ms: int = 0
    lift_encryption: Callable[[], Awaitable[None]] | None = None

    def report(
        self, reason: str, key: str, version: ListedVersion | None = None, *, is_loss: bool = True
    ) -> None:
        """Records a finding about a key, or about one of its versions."""
        self.has_failed_keys |= is_loss and bool(key)
        version_id = "" if version is None or version.version_id == "null" else version.version_id
        self.run.report.add(
            Finding(
                is_loss=is_loss, reason=reason, bucket=self.name, key=key, version_id=version_id
            )
        )
