"""Defines how much a version, a part and an open upload count towards a quota.

Each of them counts with the size of its data, or with the size of its metadata if that is larger. The usage of ordinary
objects is therefore the sum of their sizes, and data and metadata together never exceed twice the usage. As in S3's
NumberOfObjects metric, noncurrent versions and delete markers count as objects. So does an open upload.
"""

import msgspec

from cluster.register.counts import Counts, counted_bytes
from cluster.register.mutations import (
    AbortUpload,
    CompleteUpload,
    CountPart,
    DeleteVersion,
    Mutation,
    OpenUpload,
    PutVersion,
    SetAttributes,
    find_upload,
    find_version,
)
from cluster.register.records import KeyState, Upload, Version


class Usage(msgspec.Struct, frozen=True, array_like=True):
    """A number of bytes and of objects, or a change of these numbers."""

    bytes: int = 0
    objects: int = 0

    def __add__(self, other: Usage) -> Usage:
        return Usage(self.bytes + other.bytes, self.objects + other.objects)

    def __sub__(self, other: Usage) -> Usage:
        return Usage(self.bytes - other.bytes, self.objects - other.objects)


NO_USAGE = Usage()


def stored_usage(counts: Counts) -> Usage:
    """Returns the usage of what the drives have counted."""
    return Usage(counts.quota_bytes, counts.versions + counts.delete_markers + counts.uploads)


def version_usage(key: bytes, version: Version | None) -> Usage:
    """Returns the usage of a version or a delete marker."""
    if version is None:
        return NO_USAGE
    return Usage(counted_bytes(key, version.size, version.attributes), 1)


def upload_usage(key: bytes, upload: Upload | None) -> Usage:
    """Returns the usage of an open upload, including the parts that were counted for it."""
    if upload is None:
        return NO_USAGE
    return Usage(counted_bytes(key, 0, upload.attributes) + upload.counted_bytes, 1)


def usage_change(key: bytes, mutation: Mutation, base: KeyState) -> Usage:
    """Returns how the usage changes when a mutation is applied to the state `base` of a key."""
    match mutation:
        case PutVersion():
            return _adding_version(key, mutation, base)
        case CompleteUpload(upload_id=upload_id):
            ended = upload_usage(key, find_upload(base, upload_id))
            return _adding_version(key, mutation, base) - ended
        case AbortUpload(upload_id=upload_id):
            return NO_USAGE - upload_usage(key, find_upload(base, upload_id))
        case OpenUpload(upload=upload):
            return upload_usage(key, upload)
        case CountPart(added_bytes=added_bytes):
            return Usage(added_bytes)
        case DeleteVersion(version_id=version_id):
            return NO_USAGE - version_usage(key, find_version(base, version_id))
        case SetAttributes():
            return _changing_attributes(key, mutation, base)
        case _:
            return NO_USAGE


def _adding_version(key: bytes, mutation: PutVersion | CompleteUpload, base: KeyState) -> Usage:
    """Returns the usage of a new version, less that of the null version if it replaces that."""
    replaced = None if mutation.named else find_version(base, None)
    return version_usage(key, mutation.version) - version_usage(key, replaced)


def _changing_attributes(key: bytes, mutation: SetAttributes, base: KeyState) -> Usage:
    """Returns the effect of new attributes, which is none unless a version has more metadata than data."""
    for version in base.versions:
        if version.version_ballot == mutation.version_ballot:
            after = Usage(counted_bytes(key, version.size, mutation.attributes), 1)
            return after - version_usage(key, version)
    return NO_USAGE
