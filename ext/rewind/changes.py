"""Compares what a key has with what a rewind wants it to have, without I/O."""

from collections.abc import Sequence

import attrs

from cluster.objects.model import Bucket, Version
from s3.buckets.ownership import ownership_of
from s3.encryption.digests import is_encrypted
from s3.encryption.segments import CUSTOMER
from s3.objects.metadata import decode


@attrs.frozen(kw_only=True)
class KeyChange:
    """A key that a rewind looks at.

    Attributes:
        head: Its newest version, which may be a delete marker, or None if it has none.
        wanted: The object that it is to have, or None if it is to have none.
        source: The bucket or the snapshot from which `wanted` is read.
        doubt: Why the key must be left alone, if it must.
        shortfall: What of its earlier state it does not get even so.
    """

    key: bytes
    head: Version | None
    wanted: Version | None
    source: Bucket
    doubt: str = ""
    shortfall: str = ""

    @property
    def differs(self) -> bool:
        """Whether clients would read something else after the change than before."""
        return not looks_alike(self.source, object_of(self.head), self.wanted)


@attrs.frozen
class ChangePage:
    """The keys up to `last`, or to the end if that is None. `problems` are those that cannot be compared."""

    changes: list[KeyChange]
    problems: dict[bytes, str]
    last: bytes | None
    gaps: Sequence[str] = ()  # see RewindPage


def object_of(head: Version | None) -> Version | None:
    """Returns the object of a key with this newest version, or None if it has none."""
    return None if head is None or head.delete_marker else head


def looks_alike(bucket: Bucket, one: Version | None, other: Version | None) -> bool:
    """Returns whether clients cannot tell two objects of a bucket apart, or the absence of an object."""
    if one is None or other is None or one is other:
        return one is other
    # A tier replaces the storage class with its own name.
    with_class = one.tiered is None and other.tiered is None
    first = _appearance_of(bucket, one, with_class=with_class)
    return first == _appearance_of(bucket, other, with_class=with_class)


def _appearance_of(bucket: Bucket, version: Version, *, with_class: bool) -> tuple[object, ...]:
    """Returns all that clients see of a version, apart from its id, its date, its lock and its replicas."""
    meta = decode(version.attributes)
    encryption = meta.encryption
    return (
        version.etag,
        version.size,
        version.is_gap,
        meta.content_type,
        meta.headers,
        meta.user,
        meta.tags,
        meta.storage_class if with_class else "",
        meta.checksum,
        ""
        if is_encrypted(meta.checksum_value)
        else meta.checksum_value,  # by the version's own key
        encryption.algorithm,
        encryption.master,
        encryption.context,
        encryption.key_encryption_key if encryption.algorithm == CUSTOMER else b"",
        ownership_of(bucket, meta),
    )


def is_written_after(version: Version, hybrid_ms: int) -> bool:
    """Returns whether a client has written a version after a hybrid time.

    An import in place commits a version only when its key is first touched, so its ballot says nothing.
    """
    return version.version_ballot.hlc > hybrid_ms and not version.is_imported_in_place
