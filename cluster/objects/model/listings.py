"""The entries and pages of the listings of keys, versions, uploads and parts."""

import msgspec

from cluster.register.records import Part, Upload, Version, VersionOutline


class Entry(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """An entry of a listing: a key with its versions (newest first), or a common prefix (no versions)."""

    key: bytes  # or the common prefix
    versions: tuple[VersionOutline, ...]

    @property
    def is_prefix(self) -> bool:
        """Whether this is a common prefix."""
        return not self.versions


class Listing(msgspec.Struct, frozen=True, kw_only=True):
    """A page of keys and common prefixes in byte order. `resume` is where the next page starts, or None at the end."""

    entries: tuple[Entry, ...]
    resume: bytes | None


class VersionEntry(msgspec.Struct, frozen=True, kw_only=True):
    """An entry of a listing of versions: a version or delete marker of a key, or a common prefix (no version)."""

    key: bytes  # or the common prefix
    version: Version | None = None
    is_latest: bool = False


class VersionPosition(msgspec.Struct, frozen=True):
    """The position at which a listing of versions continues.

    Attributes:
        key: The first key to list.
        behind: The order key after which the key's versions continue, or None to start at the newest. It remains
            a valid position after the version is deleted. NULL_VERSION and an unresolved foreign id stand for the
            order key of their version; if there is none, the listing starts at the newest version.
    """

    key: bytes
    behind: bytes | None = None


class VersionListing(msgspec.Struct, frozen=True, kw_only=True):
    """A page of versions, by key and then newest first. `resume` is where the next page starts, or None at the end."""

    entries: tuple[VersionEntry, ...]
    resume: VersionPosition | None
    skipped: tuple[bytes, ...] = ()  # the keys that `skips_corrupt` has left out of this page


class UploadInfo(msgspec.Struct, frozen=True, kw_only=True):
    """An open multipart upload."""

    key: bytes
    upload: Upload


class PartInfo(msgspec.Struct, frozen=True, kw_only=True):
    """One uploaded part; `mtime_ms` is when it was committed."""

    part: Part
    mtime_ms: int
