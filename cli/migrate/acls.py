"""Names the ACLs and owners of buckets and objects, which only a copy of a whole store can carry over."""

from cli.migrate.context import BucketMigration
from cli.migrate.report import Finding
from ext.remotes.listing import ListedVersion
from s3.buckets.ownership import ENFORCED
from s3.protocol.xml import Element
from s3.remote import RemoteError

_OF_BUCKET = "ACLs are not copied. Grant the same access by a bucket policy."
_OF_OBJECT = (
    "The ACL and the owner of an object are not copied, so this copy is private and belongs to the bucket's account. "
    "Grant the same access by a bucket policy."
)
_UNREADABLE = "The ACLs of the objects cannot be read, and are not copied."


async def examine_acls(bucket: BucketMigration) -> None:
    """Reports the ACL of a bucket, and decides whether those of its objects are examined. Raises RemoteError."""
    run = bucket.run
    acl = await run.source.setting(bucket.name, "acl")
    if acl is None:  # the source has no ACLs
        return
    if grants_to_others(acl):
        run.report.add(Finding(is_loss=True, reason=_OF_BUCKET, bucket=bucket.name, subject="acl"))
    if run.is_from_minio:
        return
    controls = await run.source.setting(bucket.name, "ownershipControls") or Element("")
    bucket.has_acls = controls.child("Rule").get("ObjectOwnership") != ENFORCED


async def report_grants(bucket: BucketMigration, key: str, version: ListedVersion) -> None:
    """Reports a version that is not private. It sends a request unless the listing tells. Raises RemoteError."""
    if not bucket.has_acls or version.is_marker:
        return
    has_grants = version.has_grants
    if not version.attribute_digest:
        has_grants = grants_to_others(await _read_acl(bucket, key, version))
    if has_grants:
        bucket.report(_OF_OBJECT, key, version)


async def _read_acl(bucket: BucketMigration, key: str, version: ListedVersion) -> Element:
    """A refusal is reported once, and ends the examination of the bucket's objects."""
    run = bucket.run
    try:
        return await run.source.original(bucket.name, key, version).acl()
    except RemoteError as error:
        if error.is_transient or error.is_general or error.status == 404:
            raise
        if bucket.has_acls:
            bucket.has_acls = False
            reason = f"{_UNREADABLE} {error}"
            run.report.add(Finding(is_loss=True, reason=reason, bucket=bucket.name, subject="acl"))
        return Element("")


def grants_to_others(acl: Element) -> bool:
    """Returns whether an ACL names anybody but its owner. MinIO leaves the grantee's id out, and Garage the owner."""
    grantees = [grant.child("Grantee") for grant in acl.child("AccessControlList").all("Grant")]
    if any(grantee.get("URI") or grantee.get("EmailAddress") for grantee in grantees):
        return True
    ids = {party.get("ID") for party in (acl.child("Owner"), *grantees)}
    return len(ids - {None, ""}) > 1
