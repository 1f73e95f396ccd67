"""Sample rows and versions."""

from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import BucketId
from cluster.register.keys import object_row
from cluster.register.records import Part, Version

BUCKET = BucketId(b"b" * 16)
ROW = object_row(BUCKET, b"k")


def attrs_replace(struct, **changes):
    import msgspec

    return msgspec.structs.replace(struct, **changes)


def version(etag="e", **changes):
    base = Version(
        version_id=None,
        delete_marker=False,
        version_ballot=BALLOT_ZERO,
        op_hlc=900,
        size=1,
        etag=etag,
        attributes=b"",
        mtime_ms=5,
    )
    return attrs_replace(base, **changes)


SCHEDULED = {
    "purge-floor-is-tombstone", "purge-floor-in-mid-millisecond", "sync-without-ceilings",
    "ceiling-of-promises-alone",
}  # fmt: skip


def template(name, *, marker=False, data=None, body=None):
    parts = ()
    if data is not None:
        parts = (
            Part(
                number=1, size=1, etag=name, attributes=b"", data_id=data, intro=BALLOT_ZERO,
                codec="c", reserved=0, k=1, m=0,
                block=1, staged=1, digest_root=b"",
            ),
        )  # fmt: skip
    return Version(
        version_id=None, delete_marker=marker, version_ballot=BALLOT_ZERO, op_hlc=0, size=0,
        etag=name, attributes=b"", mtime_ms=1,
        body=body, parts=parts,
    )  # fmt: skip
