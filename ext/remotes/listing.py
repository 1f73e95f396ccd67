"""Lists the keys of a bucket on any S3 server, each with all its versions."""

from collections import deque
from functools import partial
from urllib.parse import unquote_plus

import attrs
import msgspec

from ext.remotes.steps import with_retries
from s3.objects.imports import ETAG_FORMAT
from s3.protocol.dates import parse_date
from s3.protocol.xml import Element
from s3.remote import RemoteError, RemoteRequest, RemoteS3


class ListedVersion(msgspec.Struct, frozen=True, kw_only=True):
    """A version or a delete marker as a listing shows it. `version_id` is empty if the server has no versions."""

    version_id: str
    mtime_ms: int
    etag: str = ""  # without quotes
    size: int = 0
    is_marker: bool = False

    @property
    def query(self) -> dict[str, str]:
        """The query parameter that addresses it."""
        return {"versionId": self.version_id} if self.version_id else {}

    @property
    def second(self) -> int:
        """Its time in whole seconds, which is all that a listing of storectl or AWS shows."""
        return self.mtime_ms // 1000

    @property
    def keeps_etag(self) -> bool:
        """Whether its ETag has a form that can be imported."""
        return ETAG_FORMAT.fullmatch(self.etag) is not None


@attrs.frozen
class ListedKey:
    """A key with its versions, oldest first."""

    key: str
    versions: list[ListedVersion] = attrs.field(factory=list)


@attrs.define
class KeyListing:
    """The keys with a prefix in the server's order. It holds one page, and all versions of one key, in memory."""

    _server: RemoteS3
    _bucket: str
    _prefix: str = ""
    _page_size: int = 1000
    _has_versions: bool = True  # False once the server has said that it cannot list versions
    _position: dict[str, str] | None = attrs.field(factory=dict)  # None after the last page
    _keys: deque[ListedKey] = attrs.field(factory=deque)  # the versions are still newest first

    async def next(self) -> ListedKey | None:
        """Returns the next key, or None at the end. Raises RemoteError."""
        # The versions of the last key of a page may continue on the next page.
        while len(self._keys) < 2 and self._position is not None:
            await with_retries(partial(self._read_page, self._position))
        if not self._keys:
            return None
        listed = self._keys.popleft()
        listed.versions.reverse()
        return listed

    async def newest(self) -> ListedVersion | None:
        """Returns the newest version of the key that equals the prefix, from the first page alone."""
        await self._read_page({})
        if not self._keys or self._keys[0].key != self._prefix:
            return None
        return self._keys[0].versions[0]

    async def _read_page(self, position: dict[str, str]) -> None:
        kind = {"versions": ""} if self._has_versions else {"list-type": "2"}
        query = {"encoding-type": "url", "max-keys": str(self._page_size), "prefix": self._prefix}
        request = RemoteRequest("GET", self._bucket, query=kind | query | position)
        try:
            page = await self._server.document(request)
        except RemoteError as error:
            if error.status != 501 or not self._has_versions:
                raise
            self._has_versions = False
            return
        try:
            entries = [
                (_key_of(page, entry, "Key"), _version_of(entry))
                for entry in page.children
                if entry.name in {"Version", "DeleteMarker", "Contents"}
            ]
        except ValueError as error:
            raise RemoteError(self._server.url, 200, "MalformedListing", str(error)) from error
        for key, version in entries:
            if not key:  # a request for it would address the bucket
                raise RemoteError(self._server.url, 200, "MalformedListing", "a key is empty")
            if not self._keys or self._keys[-1].key != key:
                self._keys.append(ListedKey(key))
            self._keys[-1].versions.append(version)
        self._position = self._next_position(page)
        if self._position == position:
            raise RemoteError(self._server.url, 200, "MalformedListing", "it does not advance")

    def _next_position(self, page: Element) -> dict[str, str] | None:
        if page.get("IsTruncated") != "true":
            return None
        if not self._has_versions:
            return {"continuation-token": page.get("NextContinuationToken") or ""}
        position = {"key-marker": _key_of(page, page, "NextKeyMarker")}
        if version_id := page.get("NextVersionIdMarker"):
            position["version-id-marker"] = version_id
        return position


async def list_key(server: RemoteS3, bucket: str, key: str) -> list[ListedVersion]:
    """Returns the versions of one key, oldest first. Raises RemoteError."""
    first = await KeyListing(server, bucket, key, page_size=100).next()
    return first.versions if first is not None and first.key == key else []


def _key_of(page: Element, parent: Element, name: str) -> str:
    text = parent.child(name).text
    return unquote_plus(text, errors="strict") if page.get("EncodingType") == "url" else text


def _version_of(entry: Element) -> ListedVersion:
    if entry.name == "Contents":  # of a listing without versions
        version_id = ""
    else:
        version_id = entry.get("VersionId") or "null"
    mtime_ms = round(parse_date(entry.get("LastModified") or "") * 1000)
    if entry.name == "DeleteMarker":
        return ListedVersion(version_id=version_id, mtime_ms=mtime_ms, is_marker=True)
    return ListedVersion(
        version_id=version_id,
        mtime_ms=mtime_ms,
        etag=(entry.get("ETag") or "").strip('"'),
        size=int(entry.get("Size") or ""),
    )
