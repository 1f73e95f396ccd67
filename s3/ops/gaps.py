"""Decides who may fill a gap of the import from MinIO, and what the version keeps of the gap (ADR 117)."""

from msgspec.structs import replace

from cluster.objects.model import FillGap
from s3.authorization.admin_actions import may_always_administer
from s3.objects.imports import Origin
from s3.objects.lock import may_change_lock
from s3.objects.metadata import decode, encode
from s3.request import S3Request

# The store cannot tell whether the data is the true one, so neither `s3:*` nor a bucket policy is enough.
FILL_GAP = "admin:FillImportGap"
_EARLIEST = 0.0  # a time at which no retention period is over


def gap_filler(request: S3Request, origin: Origin | None) -> FillGap | None:
    """Returns the value of BodySummary.fill_gap for a write."""
    if origin is None or not may_always_administer(request.identity, FILL_GAP):
        return None
    return inherit_from_gap


def inherit_from_gap(gap_attributes: bytes, sent_attributes: bytes) -> bytes:
    """Returns the attributes of a version that takes the place of a gap.

    It keeps the lock, the tags and the ACL of the gap. The sender can only add tags to a gap without any, or make the
    lock stricter, and neither if a client has changed them here.
    """
    gap = decode(gap_attributes)
    sent = decode(sent_attributes)
    lock = gap.lock
    is_stricter = may_change_lock(lock, sent.lock, _EARLIEST, may_bypass=False)
    if is_stricter and not gap.changed.retention_ms:
        lock = replace(lock, mode=sent.lock.mode, until_ms=sent.lock.until_ms)
    if sent.lock.hold and not gap.changed.hold_ms:
        lock = replace(lock, hold=True)
    tags = gap.tags if gap.tags or gap.changed.tags_ms else sent.tags
    return encode(replace(sent, lock=lock, tags=tags, acl=gap.acl, changed=gap.changed))
