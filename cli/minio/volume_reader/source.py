"""Offers a volume to a migration. All reads run in worker threads."""

from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, closing

import attrs
import trio

from cli.migrate.report import Finding
from cli.migrate.source import MigrationSource, OriginalVersion, SourceListing
from cli.minio.volume_reader.base import Volume, VolumeKey
from cli.minio.volume_reader.buckets import VolumeBucket, read_volume_bucket
from cli.minio.volume_reader.data import PlainData, StripedData
from cli.minio.volume_reader.gaps import GapError
from cli.minio.volume_reader.versions import UnreadableVersion, VolumeVersion
from cluster.base.errors import ConfigError
from ext.remotes.attributes import VersionAttributes
from ext.remotes.listing import ListedKey, ListedVersion
from s3.protocol.xml import Element
from s3.remote import RemoteError, RemoteResponse

_NAME = "MinIO's volume"
_PAGE_VERSIONS = 100


@attrs.define
class VolumeSource(MigrationSource):
    """A volume. `access_key` is the name of MinIO's root user, which the volume does not record.

    Unless it `has_keys`, its buckets seem empty.
    """

    _volume: Volume
    access_key: str = ""
    _has_keys: bool = True
    _names: frozenset[str] = attrs.field(init=False, default=frozenset())
    _latest: VolumeBucket | None = attrs.field(init=False, default=None)

    async def aclose(self) -> None:
        """Does nothing, because no file stays open."""

    async def bucket_names(self) -> list[str]:
        """Lists the top directories."""
        self._names = frozenset(await _in_thread(self._volume.bucket_names))
        return sorted(self._names)

    async def is_minio(self, _buckets: Sequence[str], /) -> bool:
        """Returns True."""
        return True

    async def has_order_keys(self, _bucket: str, /) -> bool:
        """Returns False."""
        return False

    async def setting(self, bucket: str, name: str) -> Element | None:
        """Returns the document that MinIO has stored."""
        return (await self._bucket(bucket)).settings.get(name)

    async def quota_bytes(self, bucket: str) -> int:
        """Returns the quota that MinIO has stored."""
        return (await self._bucket(bucket)).quota_bytes

    async def listing(self, bucket: str, report: Callable[[Finding], None], /) -> SourceListing:
        """Begins a walk of the bucket's directories."""
        stored = await self._bucket(bucket)
        return _Listing(stored.walk() if self._has_keys else stored.report_settings(), report)

    async def versions(self, bucket: str, key: str) -> list[ListedVersion]:
        """Reads the metadata of the key again."""
        stored = await self._bucket(bucket)
        volume_key = await _in_thread(lambda: stored.find(key))
        if losses := [finding.reason for finding in volume_key.findings if finding.is_loss]:
            raise _UnreadableError(losses[0])
        return volume_key.versions

    def original(self, _bucket: str, _key: str, version: ListedVersion, /) -> OriginalVersion:
        """Uses what the listing has read."""
        assert isinstance(version, VolumeVersion)
        return _Original(version, version.content.data)

    def refusal(self, error: RemoteError) -> str:
        """Recognizes data that cannot be read."""
        return error.reason if isinstance(error, _UnreadableError) else ""

    async def _bucket(self, name: str) -> VolumeBucket:
        if self._latest is None or self._latest.name != name:
            if name not in self._names and name not in await self.bucket_names():
                raise RemoteError(_NAME, 404, "NoSuchBucket", "it has no such directory")
            self._latest = await _in_thread(lambda: read_volume_bucket(self._volume, name))
        return self._latest


class _UnreadableError(RemoteError):
    def __init__(self, reason: str) -> None:
        super().__init__(_NAME, 422, "Unreadable", reason)
        self.reason = reason


@attrs.define
class _Listing:
    _keys: Iterator[VolumeKey]
    _report: Callable[[Finding], None]
    _page: deque[VolumeKey] = attrs.field(factory=deque)

    async def next(self) -> ListedKey | None:
        while len(self._page) or await _in_thread(self._read_page):
            volume_key = self._page.popleft()
            for finding in volume_key.findings:
                self._report(finding)
            # Without its newest version, an older one would become current.
            is_cut = any(isinstance(last, UnreadableVersion) for last in volume_key.history[-1:])
            if volume_key.versions and not is_cut:
                return ListedKey(volume_key.key, volume_key.versions)
        return None

    def _read_page(self) -> int:
        """Reads the next keys, and returns their number of versions and findings, which is 0 at the end. Blocking."""
        count = 0
        while count < _PAGE_VERSIONS and (volume_key := next(self._keys, None)):
            self._page.append(volume_key)
            count += len(volume_key.versions) + len(volume_key.findings)
        return count


@attrs.define
class _Original(OriginalVersion):
    _version: VolumeVersion
    _data: PlainData | StripedData

    async def head(self) -> Mapping[str, str]:
        return self._version.content.attributes.headers

    async def attributes(self, _headers: Mapping[str, str], /, **_: bool) -> VersionAttributes:
        return self._version.content.attributes

    async def part_sizes(self, count: int) -> Sequence[int]:
        return self._data.part_sizes if len(self._data.part_sizes) == count else ()

    async def verify(self) -> None:
        if isinstance(data := self._data, StripedData):
            checkpoint = trio.from_thread.check_cancelled
            self._data = await _in_thread(lambda: data.verified(self._version.etag, checkpoint))

    @asynccontextmanager
    async def open(self, span: range | None = None) -> AsyncIterator[RemoteResponse]:
        span = range(self._version.size) if span is None else span
        size = span.stop - span.start
        headers = {**await self.head(), "content-length": str(size)}
        with closing(self._data.read(span)) as pieces:
            yield RemoteResponse(headers, _Body(pieces, size))


@attrs.define
class _Body:
    _pieces: Iterator[bytes]
    _left: int

    def __aiter__(self) -> _Body:
        return self

    async def __anext__(self) -> bytes:
        if not self._left:
            raise StopAsyncIteration
        piece = await _in_thread(self._pieces.__next__)
        self._left -= len(piece)
        return piece


async def _in_thread[T](read: Callable[[], T]) -> T:
    try:
        return await trio.to_thread.run_sync(read)
    except (GapError, ConfigError) as error:
        raise _UnreadableError(str(error)) from error
