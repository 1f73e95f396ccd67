"""Messages that scan a bucket page by page, to find keys or to add up sizes.

Their caller needs no admin action, but must be allowed to list the prefix without a delimiter. A page takes about half
a second, and may have no result. Pass its `cursor` in the next request, until that is null.
"""

from typing import Annotated

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse, Name

_Key = Annotated[str, msgspec.Meta(max_length=1024)]
_Cursor = Annotated[str, msgspec.Meta(max_length=2048)]


class FoundObject(AdminResponse, frozen=True, kw_only=True):
    """The newest version of a key."""

    key: str
    size: int | None  # null if the object is deleted
    etag: str | None  # likewise
    modified_ms: int


class FoundPage(AdminResponse, frozen=True, kw_only=True):
    """Up to 100 matches, in the order of their keys."""

    objects: list[FoundObject]
    scanned: int  # keys and versions
    cursor: str | None


class FindObjects(AdminRequest[FoundPage], frozen=True):
    """Finds the keys that contain `text` after `prefix`, in any case, and in all directories."""

    route = "GET /bucket/find"
    audience = "authenticated"
    bucket: Name
    text: _Key
    prefix: _Key = ""
    with_deleted: bool = False  # also finds the keys whose newest version is a delete marker
    cursor: _Cursor = ""


class DirectoryUsage(AdminResponse, frozen=True, kw_only=True):
    """The sizes under a prefix, before erasure coding. Above the requested depth, they leave out subdirectories."""

    prefix: str
    objects: int = 0
    current_bytes: int = 0
    noncurrent_bytes: int = 0
    upload_bytes: int = 0  # in the parts of open multipart uploads

    @property
    def total_bytes(self) -> int:
        """The sum of the three sizes."""
        return self.current_bytes + self.noncurrent_bytes + self.upload_bytes

    def __add__(self, other: DirectoryUsage) -> DirectoryUsage:
        return DirectoryUsage(
            prefix=self.prefix,
            objects=self.objects + other.objects,
            current_bytes=self.current_bytes + other.current_bytes,
            noncurrent_bytes=self.noncurrent_bytes + other.noncurrent_bytes,
            upload_bytes=self.upload_bytes + other.upload_bytes,
        )


class LargeObject(AdminResponse, frozen=True):
    """A current object, with its size before erasure coding."""

    key: str
    bytes: int


class OldVersions(AdminResponse, frozen=True):
    """A key, with the size of all its noncurrent versions before erasure coding."""

    key: str
    bytes: int


class UsagePage(AdminResponse, frozen=True, kw_only=True):
    """The usage of some versions or uploads. A directory can appear in several pages, whose values add up."""

    directories: list[DirectoryUsage]
    largest: list[LargeObject]  # up to ten
    largest_old: tuple[OldVersions, ...] = ()  # up to ten, whose last version is in this page
    scanned: int  # versions, delete markers and uploads
    cursor: str | None


class GetDirectoryUsage(AdminRequest[UsagePage], frozen=True):
    """Adds up the open uploads and the versions under a prefix, by their directories `depth` levels below it."""

    route = "GET /bucket/directories"
    audience = "authenticated"
    bucket: Name
    prefix: _Key = ""
    depth: Annotated[int, msgspec.Meta(ge=0, le=1024)] = 1
    only_uploads: bool = False
    cursor: _Cursor = ""
