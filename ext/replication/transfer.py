"""Sends the data of one version to a bucket on any S3 server, in the parts in which it was uploaded.

Every request has a Content-MD5, so the destination stores nothing that has changed on the way. The id of a multipart
upload is recorded in the version. After a failure or a crash, any node continues with the parts that are missing.
"""

import base64
from collections.abc import AsyncIterable, Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial

import attrs
from msgspec.structs import replace

from cluster.base.supervision import run_for_each
from ext.replication.bandwidth import Bandwidth
from ext.replication.reports import REPLICATED_BYTES
from ext.replication.source import ObjectRange, SourceVersion
from s3.remote import RemoteError, RemoteObject, RemoteS3, RemoteUpload
from s3.request import EXPECTED_OWNER

_PARTS_AT_ONCE = 4
type _Write[T] = Callable[[AsyncIterable[bytes], Mapping[str, str]], Awaitable[T]]  # body, headers


@attrs.frozen
class RemoteBucket:
    """A destination bucket, with the client and the bandwidth limit of its remote.

    `owner` is the account to which it must belong, or empty if none is known. Every write names it, because another
    account can take the name of a deleted bucket at any time.
    """

    remote: str
    server: RemoteS3
    name: str
    limit: Bandwidth
    owner: str = ""

    @property
    def owner_headers(self) -> dict[str, str]:
        """The headers with which the server refuses a request if the bucket has another owner."""
        return {EXPECTED_OWNER.decode(): self.owner} if self.owner else {}

    def at(self, key: bytes) -> RemoteObject:
        """Returns a key in the bucket."""
        return RemoteObject(self.server, self.name, key.decode(), self.owner_headers)


@attrs.frozen
class Transfer:
    """The transfer of one version. Its coroutines raise RemoteError, and the errors of SourceVersion."""

    _source: SourceVersion
    _target: RemoteBucket

    async def run(self, headers: Mapping[str, str]) -> str:
        """Sends the object or the delete marker, and returns its version id, or "" if the response has none."""
        source = self._source
        replica = self._target.at(source.key)
        if source.version.delete_marker:
            return await replica.delete(headers)
        pieces = await source.pieces()
        if source.version.upload_id is None:
            (piece,) = pieces
            return await self._put(piece, replica.put, headers)
        upload = RemoteUpload(replica, source.state.upload_id)
        if not (upload.upload_id and await upload.resume()):
            upload = await replica.begin_upload(headers)
            await source.record(replace(source.state, upload_id=upload.upload_id))

        async def send(piece: ObjectRange) -> None:
            await self._put(piece, partial(upload.put_part, piece.number), {})

        missing = [piece for piece in pieces if piece.number not in upload.etags]
        await run_for_each(missing, send, _PARTS_AT_ONCE)
        return await upload.complete()

    async def abort(self) -> None:
        """Aborts the recorded multipart upload, if there is one."""
        if upload_id := self._source.state.upload_id:
            with suppress(RemoteError):  # the destination's lifecycle rules remove what is left
                await RemoteUpload(self._target.at(self._source.key), upload_id).abort()

    async def _put[T](self, piece: ObjectRange, write: _Write[T], headers: Mapping[str, str]) -> T:
        try:
            return await self._send(piece, write, headers)
        except RemoteError as error:
            if error.code != "BadDigest" or not piece.md5:
                raise
        # An object or a part that shares the data of an import can have an ETag that only looks like its MD5.
        return await self._send(attrs.evolve(piece, md5=""), write, headers)

    async def _send[T](self, piece: ObjectRange, write: _Write[T], headers: Mapping[str, str]) -> T:
        md5 = base64.b64encode(bytes.fromhex(await self._source.md5_of(piece))).decode()
        headers = {**headers, "content-length": str(piece.stop - piece.start), "content-md5": md5}
        async with self._source.read(piece, self._target.limit) as body:
            result = await write(body, headers)
        REPLICATED_BYTES.add(piece.stop - piece.start, (self._target.remote,))
        return result
