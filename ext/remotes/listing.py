"""Lists the keys of a bucket on any S3 server, each with all its versions."""

from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

import attrs
import msgspec

from cluster.objects.model import NULL
from ext.remotes.answers import doubting_absence, parse_answer
from s3.objects.imports import (
    DIGEST_ELEMENT,
    DIGESTS_HEADER,
    ETAG_FORMAT,
    EXACT_TIME_ELEMENT,
    GRANTS_ELEMENT,
    ORDER_ELEMENT,
    TAGS_CHANGED_ELEMENT,
)
from s3.protocol.dates import parse_date
from s3.protocol.xml import Element
from s3.remote import RemoteError, RemoteRequest, RemoteS3, listed_key, with_retries

_FULL_PAGE = 1000  # entries
_LONGEST_LOOP = 100  # pages
_ENTRIES = frozenset({"Version", "DeleteMarker", "Contents"})


class ListedVersion(msgspec.Struct, frozen=True, kw_only=True):
    """A version or a delete marker as a listing shows it. `version_id` is empty if the server has no versions."""

    version_id: str
    mtime_ms: int
    etag: str = ""  # without quotes
    size: int = 0
    is_marker: bool = False
    attribute_digest: str = ""  # of its metadata, tags and lock, if the listing has one
    # Only a listing with digests shows the following.
    order_key: str = ""  # unless that is its id
    tags_changed_ms: int = 0
    has_grants: bool = False

    @property
    def query(self) -> dict[str, str]:
        """The query parameter that addresses it."""
        return {"versionId": self.version_id} if self.version_id else {}

    @property
    def second(self) -> int:
        """Its time in whole seconds, which is all that an ordinary listing of storectl or AWS shows."""
        return self.mtime_ms // 1000

    @property
    def keeps_etag(self) -> bool:
        """Whether its ETag has a form that can be imported."""
        return ETAG_FORMAT.fullmatch(self.etag) is not None

    def has_attributes_of(self, other: ListedVersion) -> bool:
        """Returns whether the listings prove that both have the same metadata, tags and lock."""
        return self.attribute_digest != "" and self.attribute_digest == other.attribute_digest

    def has_etag(self, etag: str) -> bool:
        """Returns whether an ETag from another response, with or without quotes, is its own, or either is empty."""
        other = etag.removeprefix("W/").strip('"')
        return not (self.etag and other) or self.etag == other


@attrs.frozen
class ListedKey:
    """A key with its versions, oldest first. If it `is_contradictory`, their order is unknown."""

    key: str
    versions: list[ListedVersion] = attrs.field(factory=list)
    is_contradictory: bool = False


class ListingEntry(NamedTuple):
    """A version with its IsLatest, which is None if the listing does not have it."""

    version: ListedVersion
    is_latest: bool | None


@attrs.define
class KeyListing:
    """The keys with a prefix, sorted within each page. It holds one page, and all versions of one key, in memory.

    Without `has_versions`, or once the server has said that it cannot list versions, it lists the current objects.
    With `wants_digests`, it asks a storectl for the digests of the attributes.
    """

    _server: RemoteS3
    _bucket: str
    _prefix: str = ""
    _page_size: int = _FULL_PAGE
    _has_versions: bool = True
    _wants_digests: bool = False
    _position: dict[str, str] | None = attrs.field(factory=dict)  # None after the last page
    _recent_positions: deque[dict[str, str]] = attrs.field(
        factory=lambda: deque(maxlen=_LONGEST_LOOP)
    )
    _asks_for_encoding: bool = True
    _unfinished: dict[str, list[ListingEntry]] = attrs.field(factory=dict)
    _keys: deque[tuple[str, list[ListingEntry]]] = attrs.field(factory=deque)

    async def next(self) -> ListedKey | None:
        """Returns the next key, or None at the end. Raises RemoteError."""
        while not self._keys and self._position is not None:
            await with_retries(partial(self._read_page, self._position))
            if not self._keys:  # a long history would take many small pages
                self._page_size = _FULL_PAGE
        if not self._keys:
            return None
        key, entries = self._keys.popleft()
        return order_versions(key, entries, is_ordered=self._server.is_storectl)

    async def newest(self) -> ListedVersion | None:
        """Returns the newest version of the key that equals the prefix, from the first page alone if possible."""
        await self._read_page({})
        entries = (dict(self._keys) | self._unfinished).get(self._prefix)
        if not entries:
            return None
        if entries[0].is_latest is not False:
            return entries[0].version
        versions = await list_key(self._server, self._bucket, self._prefix)
        return versions[-1] if versions else None

    async def _read_page(self, position: dict[str, str]) -> None:
        kind = {"versions": ""} if self._has_versions else {"list-type": "2"}
        query = {"max-keys": str(self._page_size), "prefix": self._prefix}
        if self._asks_for_encoding:
            query["encoding-type"] = "url"
        headers = {}
        if self._wants_digests and self._server.is_storectl:
            headers[DIGESTS_HEADER] = "true"
        request = RemoteRequest("GET", self._bucket, query=kind | query | position, headers=headers)
        try:
            with doubting_absence():
                page = parse_answer(self._server, *await self._server.call(request))
        except RemoteError as error:
            if error.status != 501 or not self._has_versions:
                raise
            self._has_versions = False
            return
        if self._asks_for_encoding and _has_ambiguous_keys(page):
            self._asks_for_encoding = False
            await self._read_page(position)
            return
        if page.name == "ListBucketResult" and page.all("Contents"):  # it ignores ?versions
            self._has_versions = False
        try:
            self._add_page(page)
        except ValueError as error:
            raise RemoteError(self._server.url, 200, "MalformedListing", str(error)) from error

    def _add_page(self, page: Element) -> None:
        """Raises ValueError."""
        if not _is_listing(page):
            raise ValueError(f"the response is a {page.name or 'blank'}")
        last_key = ""
        for entry in page.children:
            if entry.name in _ENTRIES:
                last_key = listed_key(page, entry, "Key")
                if not last_key:  # a request for it would address the bucket
                    raise ValueError("a key is empty")
                is_latest = {"true": True, "false": False}.get(entry.get("IsLatest") or "")
                listed = ListingEntry(_version_of(entry), is_latest)
                self._unfinished.setdefault(last_key, []).append(listed)
        position = self._next_position(page, last_key)
        if position is not None:
            if position in self._recent_positions or not all(position.values()):
                raise ValueError("it does not advance")
            self._recent_positions.append(position)
        self._position = position
        # The last key may continue on the next page. If delete markers are listed apart, another key may come last.
        marker = (position or {}).get("key-marker", "")
        boundary = min(last_key, marker) if marker in self._unfinished else last_key
        for key in sorted(self._unfinished):
            if position is None or key < boundary:
                self._keys.append((key, self._unfinished.pop(key)))

    def _next_position(self, page: Element, last_key: str) -> dict[str, str] | None:
        if (page.get("IsTruncated") or "").lower() != "true":
            return None
        if not self._has_versions:
            if token := page.get("NextContinuationToken"):
                return {"continuation-token": token}
            return {"marker": last_key or listed_key(page, page, "NextMarker")}
        # Ceph and older releases of Swift encode the keys, but not the marker.
        is_plain = page.child("NextKeyMarker").text == last_key
        marker = last_key if is_plain else listed_key(page, page, "NextKeyMarker")
        if version_id := page.get("NextVersionIdMarker") or self._last_version_id(marker):
            return {"key-marker": marker, "version-id-marker": version_id}
        return {"key-marker": marker}

    def _last_version_id(self, key: str) -> str:
        """Older releases of Ceph name only the key, and a page that follows a key skips the rest of its versions."""
        entries = self._unfinished.get(key)
        version_id = entries[-1].version.version_id if entries else NULL
        return "" if version_id == NULL else version_id


def order_versions(key: str, entries: Sequence[ListingEntry], *, is_ordered: bool) -> ListedKey:
    """Orders the entries of a key by IsLatest and by their times. The order of the listing only breaks ties.

    The listing of storectl `is_ordered` even where the times are not, as after the correction of a clock.
    """
    if is_ordered:
        return ListedKey(key, [entry.version for entry in reversed(entries)])
    distinct = list(dict.fromkeys(entries))  # a page may repeat the end of the previous one
    if distinct[0].is_latest or not distinct[-1].is_latest:  # the newest is not last
        distinct.reverse()
    if any(entry.is_latest and entry.version.version_id != NULL for entry in distinct):
        # SeaweedFS calls the null version the latest even if the key has newer ones.
        stale = [
            entry for entry in distinct if entry.is_latest and entry.version.version_id == NULL
        ]
        others = [entry for entry in distinct if entry not in stale]
        distinct = [*(entry._replace(is_latest=False) for entry in stale), *others]
    distinct.sort(key=lambda entry: (bool(entry.is_latest), entry.version.mtime_ms))
    flags = [entry.is_latest for entry in distinct]
    has_one_latest = flags.count(True) == 1 or set(flags) == {None}
    has_unique_ids = len({entry.version.version_id for entry in distinct}) == len(distinct)
    versions = [entry.version for entry in distinct]
    return ListedKey(key, versions, is_contradictory=not (has_one_latest and has_unique_ids))


async def list_key(
    server: RemoteS3,
    bucket: str,
    key: str,
    *,
    has_versions: bool = True,
    wants_digests: bool = False,
) -> list[ListedVersion]:
    """Returns the versions of one key, oldest first. Raises RemoteError."""
    listing = KeyListing(
        server, bucket, key, page_size=100, has_versions=has_versions, wants_digests=wants_digests
    )
    first = await listing.next()
    if first is None or first.key != key:
        return []
    if first.is_contradictory:
        message = "it shows several current versions or none, or one id for two versions"
        raise RemoteError(server.url, 200, "ContradictoryListing", message)
    return first.versions


def _is_listing(page: Element) -> bool:
    """Some servers give the root element a name of their own."""
    if page.name in {"ListBucketResult", "ListVersionsResult"}:
        return True
    return page.name.startswith("List") and bool(page.all("IsTruncated") or page.all("Name"))


def _has_ambiguous_keys(page: Element) -> bool:
    """Older releases of Ceph encode the keys without saying so, whereas Riak CS ignores the request for that."""
    keys = (entry.child("Key").text for entry in page.children if entry.name in _ENTRIES)
    return page.get("EncodingType") != "url" and any("%" in key for key in keys)


def _version_of(entry: Element) -> ListedVersion:
    if entry.name == "Contents":  # of a listing without versions
        version_id = ""
    else:
        version_id = entry.get("VersionId") or "null"
    if exact_time := entry.get(EXACT_TIME_ELEMENT):
        mtime_ms = int(exact_time)
    else:
        mtime_ms = round(parse_date(entry.get("LastModified") or "") * 1000)
    order_key = entry.get(ORDER_ELEMENT) or ""
    if entry.name == "DeleteMarker":
        return ListedVersion(
            version_id=version_id, mtime_ms=mtime_ms, is_marker=True, order_key=order_key
        )
    return ListedVersion(
        version_id=version_id,
        mtime_ms=mtime_ms,
        etag=(entry.get("ETag") or "").strip('"'),
        size=int(entry.get("Size") or ""),
        attribute_digest=entry.get(DIGEST_ELEMENT) or "",
        order_key=order_key,
        tags_changed_ms=int(entry.get(TAGS_CHANGED_ELEMENT) or 0),
        has_grants=entry.get(GRANTS_ELEMENT) == "true",
    )
