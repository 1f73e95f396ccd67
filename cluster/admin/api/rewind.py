"""Messages about returning the objects of a bucket to a snapshot or to an earlier time."""

from collections.abc import Sequence
from typing import Annotated, Literal

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse, Name

_Milliseconds = Annotated[int, msgspec.Meta(ge=0, lt=1 << 48)]
_Key = Annotated[str, msgspec.Meta(max_length=1024)]


def name_undo_snapshot(planned: int) -> str:
    """Returns the name of the snapshot before the rewind with this mark, so that its continuation finds it."""
    return f"rewind-{planned}"


def explain_gaps(gaps: Sequence[str]) -> str:
    """Returns the refusal of a rewind to a time that may not know of all deletions since then."""
    return (
        f"any key could get a wrong state, because {', and '.join(gaps)}. Rewind to a snapshot, bring back a node "
        "that is away, or accept that risk with --accept-gaps"
    )


class RewoundKey(AdminResponse, frozen=True):
    """A key that differs from its earlier state, or of which that cannot be ruled out."""

    key: str
    # "restore" copies an earlier version, "delete" adds a delete marker, and "none" leaves the key as it is.
    action: Literal["restore", "delete", "none"]
    size: int = 0  # bytes of the restored version
    problem: str = ""  # why the key does not get its earlier state, or not all of it


class RewindPage(AdminResponse, frozen=True):
    """The result for a range of keys. Those that have their earlier state are only counted."""

    keys: list[RewoundKey]
    unchanged: int
    after: str | None  # for the request of the next page; null at the end
    # Why a version may have been deleted by its id unnoticed, so that any key may get a wrong state.
    gaps: Sequence[str] = ()


class RewindPlan(AdminResponse, frozen=True):
    """A page of what a rewind would do. Keep the times of the first page."""

    page: RewindPage
    to_ms: int  # for a snapshot, its date, by which RewindBucket recognizes it
    undo_ms: (
        int  # the present time, to which a second rewind can return if there is no `undo_snapshot`
    )
    planned: int  # the present time on the cluster's hybrid clock, for RewindBucket
    notes: list[str]  # consequences to know of before confirming
    # The snapshot that the rewind takes first, for `undo`; null if none can be taken.
    undo_snapshot: str | None = None


class PlanRewind(AdminRequest[RewindPlan], frozen=True):
    """Shows a page of what RewindBucket would do, and changes nothing.

    Give one of `snapshot`, `undo`, `to_ms` since 1970, and `ago_seconds`. Later pages need the `to_ms` of the first in
    place of the last. The status is 409 if the state at that time cannot be known.
    """

    route = "GET /bucket/rewind/plan"
    audience = "authenticated"
    bucket: Name
    prefix: _Key = ""
    to_ms: _Milliseconds | None = None
    ago_seconds: Annotated[int, msgspec.Meta(ge=0)] | None = None
    after: _Key = ""
    snapshot: str = ""
    undo: str = ""
    is_one_key: bool = False
    only_adds: bool = False


class RewindBucket(AdminRequest[RewindPage], frozen=True):
    """Returns a page of keys to their state at `to_ms` or in a `snapshot`, or undoes an earlier rewind.

    `undo` names the snapshot that this earlier rewind has taken, and returns only the keys that it has changed. With
    `is_one_key`, the prefix is the whole key. With `only_adds`, no key is deleted. Before its first change, a rewind
    takes a temporary snapshot. If it cannot, a rewind to a time goes on without one, unless it `needs_snapshot`.

    A page with `gaps` is refused with status 409 before it changes anything, unless the request `accepts_gaps`.

    The caller needs the S3 permissions to list the versions, and to copy or delete each key. A key that was written
    after `planned`, which comes from the first page of PlanRewind, is left alone. While large objects are being copied,
    the page is empty and has the `after` of the request: send the same request again.
    """

    route = "POST /bucket/rewind"
    audience = "authenticated"
    bucket: Name
    to_ms: _Milliseconds
    planned: _Milliseconds
    prefix: _Key = ""
    after: _Key = ""
    snapshot: str = ""
    undo: str = ""
    is_one_key: bool = False
    only_adds: bool = False
    needs_snapshot: bool = False
    accepts_gaps: bool = False


class DeletedVersions(AdminResponse, frozen=True):
    """The keys of which versions were deleted by their ids since a time, unless these were written after that time."""

    orders: dict[str, bytes]  # for each key, the highest order key that such a version may have had
    last: str | None = None  # the result covers the keys up to this one, or all if it is null
    gaps: Sequence[str] = ()  # as in RewindPage


class GetDeletedVersions(AdminRequest[DeletedVersions], frozen=True):
    """Searches this node's history for a page of RewindBucket."""

    route = "GET /bucket/rewind/deletions"
    audience = "local"
    is_forwardable = True
    bucket: Name
    since_ms: _Milliseconds
    created_ms: _Milliseconds  # of the bucket, before which the history is not needed
    prefix: _Key = ""
    after: _Key = ""
