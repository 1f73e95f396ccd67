"""The digest of a version's metadata, tags and lock, which ListObjectVersions shows on request.

Equal digests tell `storectl migrate` that a copy is up to date. See docs/formats/imports.md.
"""

import hashlib

import msgspec

from s3.encryption.segments import CUSTOMER
from s3.objects.imports import DIGEST_ELEMENT
from s3.objects.metadata import ObjectMeta, decode
from s3.protocol.xml import element
from s3.request import Access, Need

_encoder = msgspec.json.Encoder(order="sorted")


def attribute_digest_xml(access: Access, version: Need, attributes: bytes, now: float) -> str:
    """Formats the element with the digest, or returns "" unless the caller may read all that it covers.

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
        msgspec.structs.replace(read, action="s3:GetObjectRetention"),
        msgspec.structs.replace(read, action="s3:GetObjectLegalHold"),
    )
    if not all(access.allows(need, attributes) for need in needs):
        return ""
    return element(DIGEST_ELEMENT, attribute_digest(meta, now))


def attribute_digest(meta: ObjectMeta, now: float) -> str:
    """Returns the digest. It ignores a retention that has ended, which can no longer be given to a copy."""
    lock = meta.lock
    retention = (lock.mode, lock.until_ms) if lock.is_retained(now) else None
    covered = meta.content_type, meta.headers, meta.user, meta.tags, retention, lock.hold
    return hashlib.sha256(_encoder.encode(covered)).hexdigest()
