"""What ListObjectVersions shows on request: a version's place in its history, and the digest of its attributes.

Equal digests tell `storectl migrate` that a copy is up to date. See docs/formats/imports.md.
"""

import hashlib

import msgspec

from cluster.objects.model import Version
from s3.encryption.segments import CUSTOMER
from s3.objects.imports import (
    DIGEST_ELEMENT,
    EXACT_TIME_ELEMENT,
    GRANTS_ELEMENT,
    ORDER_ELEMENT,
    TAGS_CHANGED_ELEMENT,
)
from s3.objects.metadata import ObjectMeta, decode
from s3.protocol.xml import element
from s3.request import Access, Need

_encoder = msgspec.json.Encoder(order="sorted")


def position_xml(version: Version) -> str:
    """Formats the time in milliseconds and the order key, with which a copy takes the place of its original."""
    xml = element(EXACT_TIME_ELEMENT, version.mtime_ms)
    if version.version_id != version.order:
        xml += element(ORDER_ELEMENT, version.order.hex())
    return xml


def attribute_digest_xml(access: Access, version: Need, attributes: bytes, now: float) -> str:
    """Formats the elements about the attributes, or returns "" unless the caller may read all that they cover.

    A digest would confirm a guess. Each permission is needed even if the version has no such attribute, because the
    presence of the element would otherwise reveal that.

    Args:
        access: The authorizer of the request, which has looked up the bucket.
        version: Names the listed version. Its action does not matter.
        attributes: The attributes of that version.
        now: The time by which retention periods end.
    """
    meta = decode(attributes)
    if meta.encryption.algorithm == CUSTOMER:  # a HEAD needs the client's key
        return ""
    read = version.reading()
    needs = (
        read,
        version.reading("Tagging"),
        version.reading("Acl"),
        msgspec.structs.replace(read, action="s3:GetObjectRetention"),
        msgspec.structs.replace(read, action="s3:GetObjectLegalHold"),
    )
    if not all(access.allows(need, attributes) for need in needs):
        return ""
    xml = element(DIGEST_ELEMENT, attribute_digest(meta, now))
    if meta.changed.tags_ms:
        xml += element(TAGS_CHANGED_ELEMENT, meta.changed.tags_ms)
    if meta.owner_id or meta.acl is not None:
        xml += element(GRANTS_ELEMENT, "true")
    return xml


def attribute_digest(meta: ObjectMeta, now: float) -> str:
    """Returns the digest. It ignores a retention that has ended, which can no longer be given to a copy."""
    lock = meta.lock
    retention = (lock.mode, lock.until_ms) if lock.is_retained(now) else None
    covered = meta.content_type, meta.headers, meta.user, meta.tags, retention, lock.hold
    return hashlib.sha256(_encoder.encode(covered)).hexdigest()
