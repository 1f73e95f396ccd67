"""Checks a server's listing of versions against its listing of current objects, since either may be wrong.

SeaweedFS, for one, skips keys between the pages of ListObjectVersions, whereas its ListObjectsV2 is complete.
"""

from collections import OrderedDict, deque
from collections.abc import Callable
from functools import partial

import attrs

from cli.migrate.report import Finding
from ext.remotes.answers import ABSENT, head
from ext.remotes.listing import KeyListing, ListedKey, ListedVersion, list_key
from s3.remote import RemoteError, RemoteRequest, RemoteS3, with_retries

MAX_DISORDER = 10_000  # keys that wait for their counterpart in a listing with another order
# More than a KeyListing holds. An object is thus listed before its versions, and cannot be too new for their listing.
_OBJECTS_AHEAD = 3000
_UNCHECKED = "The listing of versions could not be checked against a listing of objects."
_SKIPS_KEYS = (
    "The source's listing of versions leaves out keys. Those that have a current object were found and copied, but "
    "deleted keys and their versions may be missing."
)
_CONTRADICTION = "its listings and a HEAD disagree about the current version"


@attrs.define
class CheckedListing:
    """The keys that either listing shows. Those about which they disagree are examined again, and come late."""

    _server: RemoteS3
    _bucket: str
    _report: Callable[[Finding], None]
    _is_versioned: bool
    _versions: KeyListing = attrs.field(init=False)
    _objects: KeyListing | None = attrs.field(init=False)  # None after its end
    _ahead: deque[ListedKey] = attrs.field(init=False, factory=deque)
    _only_objects: OrderedDict[str, ListedKey] = attrs.field(init=False, factory=OrderedDict)
    _only_versions: OrderedDict[str, ListedKey] = attrs.field(init=False, factory=OrderedDict)
    _is_checked: bool = attrs.field(init=False, default=True)

    def __attrs_post_init__(self) -> None:
        self._versions = KeyListing(self._server, self._bucket, wants_digests=True)
        self._objects = KeyListing(self._server, self._bucket, has_versions=False)

    async def next(self) -> ListedKey | None:
        """Returns the next key, or None at the end. Raises RemoteError."""
        while True:
            if len(self._only_objects) + len(self._only_versions) > MAX_DISORDER:
                found = await self._examine_oldest()
            elif self._ahead and self._ahead[0].key in self._only_versions:
                found = await self._take_object()
            elif listed := await self._next_versions():
                found = await self._match(listed)
            elif self._ahead:
                found = await self._take_object()
            elif self._only_objects or self._only_versions:
                found = await self._examine_oldest()
            else:
                return None
            if found is not None:
                return found

    async def _next_versions(self) -> ListedKey | None:
        await self._read_ahead()
        return await self._versions.next()

    async def _read_ahead(self) -> None:
        while self._objects is not None and len(self._ahead) < _OBJECTS_AHEAD:
            try:
                current = await self._objects.next()
            except RemoteError as error:
                if error.is_transient or error.code == "NoSuchBucket":
                    raise
                is_loss = error.status not in ABSENT  # otherwise there is no such listing
                reason = f"{_UNCHECKED} {error}"
                self._report(Finding(is_loss=is_loss, reason=reason, bucket=self._bucket))
                self._is_checked = False
                current = None
            if current is None:
                self._objects = None
            else:
                self._ahead.append(current)

    async def _match(self, listed: ListedKey) -> ListedKey | None:
        """Returns the key if the listing of objects confirms it, and otherwise keeps it for later."""
        while self._ahead and self._ahead[0].key <= listed.key:
            current = self._ahead.popleft()
            self._only_objects[current.key] = current
            await self._read_ahead()
            if len(self._only_objects) > MAX_DISORDER:
                break
        is_confirmed = _agree(listed, self._only_objects.pop(listed.key, None))
        if is_confirmed or not (self._is_checked or listed.is_contradictory):
            return listed
        self._only_versions[listed.key] = listed
        return None

    async def _take_object(self) -> ListedKey | None:
        """Returns the key of the next object if its versions have been waiting for it."""
        current = self._ahead.popleft()
        await self._read_ahead()
        listed = self._only_versions.get(current.key)
        if listed is None:
            self._only_objects[current.key] = current
        elif _agree(listed, current):
            return self._only_versions.pop(current.key)
        return None

    async def _examine_oldest(self) -> ListedKey | None:
        """Asks for a key about which the listings disagree, as they also do if a client has changed it meanwhile."""
        key, earlier = max(self._only_objects, self._only_versions, key=len).popitem(last=False)
        counterpart = self._only_objects.pop(key, None) or self._only_versions.pop(key, None)
        try:
            versions = await with_retries(partial(self._confirmed_versions, key))
        except RemoteError as error:
            if error.is_general:
                raise
            reason = f"This key was left out. {error}"
            self._report(Finding(is_loss=True, reason=reason, bucket=self._bucket, key=key))
            return None
        listed = ListedKey(key, versions)
        # Only a listing of objects has no version ids.
        is_skipped = counterpart is None and not earlier.versions[-1].version_id
        if self._is_versioned and is_skipped and _agree(listed, earlier):
            self._report(Finding(is_loss=True, reason=_SKIPS_KEYS, bucket=self._bucket, key=key))
        return listed if versions else None

    async def _confirmed_versions(self, key: str) -> list[ListedVersion]:
        versions = await find_versions(self._server, self._bucket, key)
        newest = versions[-1] if versions and not versions[-1].is_marker else None
        try:
            headers = await head(self._server, RemoteRequest("HEAD", self._bucket, key))
        except RemoteError as error:
            if error.status not in {400, 404}:
                raise
            is_confirmed = (newest is None) == (error.status == 404)  # 400 is for SSE-C
        else:
            is_confirmed = newest is not None and newest.has_etag(headers.get("etag", ""))
        if is_confirmed:
            return versions
        later = await find_versions(self._server, self._bucket, key)
        if later == versions:
            raise RemoteError(self._server.url, 200, "ContradictoryListing", _CONTRADICTION)
        return later  # a client keeps changing it


async def find_versions(server: RemoteS3, bucket: str, key: str) -> list[ListedVersion]:
    """Returns the versions of a key, or else its object if only that is listed. Raises RemoteError."""
    if versions := await list_key(server, bucket, key, wants_digests=True):
        return versions
    try:
        return await list_key(server, bucket, key, has_versions=False)
    except RemoteError as error:
        if error.status not in ABSENT or error.code == "NoSuchBucket":
            raise
        return []


def _agree(listed: ListedKey, current: ListedKey | None) -> bool:
    if listed.is_contradictory or not listed.versions:
        return False
    newest = listed.versions[-1]
    if current is None or newest.is_marker:
        return current is None and newest.is_marker
    return newest.size == current.versions[-1].size and newest.has_etag(current.versions[-1].etag)
