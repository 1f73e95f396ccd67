"""Sends the data of one version to a bucket on any S3 server, in the parts in which it was uploaded.

Every request has a Content-MD5, so the destination stores nothing that has changed on the way. The id of a multipart
upload is recorded in the version. After a failure or a crash, any node continues with the parts that are missing.
"""

import base64
from collections.abc import Mapping, Sequence
from contextlib import suppress

import attrs
from msgspec.structs import replace

from cluster.base.supervision import run_for_each
from ext.replication.bandwidth import Bandwidth
from ext.replication.reports import REPLICATED_BYTES
from ext.replication.source import ObjectRange, SourceVersion
from s3.remote import RemoteError, RemoteRequest, RemoteS3, completion_document
from s3.request import EXPECTED_OWNER

_PARTS_AT_ONCE = 4
_NO_VALUES: Mapping[str, str] = {}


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


@attrs.frozen
class Transfer:
    """The transfer of one version. Its coroutines raise RemoteError, and the errors of SourceVersion."""

    _source: SourceVersion
    _target: RemoteBucket

    def request(
        self,
        method: str,
        query: Mapping[str, str] = _NO_VALUES,
        headers: Mapping[str, str] = _NO_VALUES,
    ) -> RemoteRequest:
        """Returns a request about the key in the destination."""
        headers = {**headers, **self._target.owner_headers}
        return RemoteRequest(method, self._target.name, self._source.key.decode(), query, headers)

    async def run(self, headers: Mapping[str, str]) -> str:
        """Sends the object or the delete marker, and returns its version id, or "" if the response has none."""
        version = self._source.version
        if version.delete_marker:
            stored, _ = await self._target.server.call(self.request("DELETE", {}, headers))
        elif version.upload_id is None:
            (piece,) = await self._source.pieces()
            stored = await self._put(piece, {}, headers)
        else:
            stored = await self._upload(headers)
        return stored.get("x-amz-version-id", "")

    async def abort(self) -> None:
        """Aborts the recorded multipart upload, if there is one."""
        if upload_id := self._source.state.upload_id:
            with suppress(RemoteError):  # the destination's lifecycle rules remove what is left
                await self._target.server.call(self.request("DELETE", {"uploadId": upload_id}))

    async def _put(
        self, piece: ObjectRange, query: Mapping[str, str], headers: Mapping[str, str]
    ) -> Mapping[str, str]:
        try:
            return await self._send(piece, query, headers)
        except RemoteError as error:
            if error.code != "BadDigest" or not piece.md5:
                raise
        # An object or a part that shares the data of an import can have an ETag that only looks like its MD5.
        return await self._send(attrs.evolve(piece, md5=""), query, headers)

    async def _send(
        self, piece: ObjectRange, query: Mapping[str, str], headers: Mapping[str, str]
    ) -> Mapping[str, str]:
        md5 = base64.b64encode(bytes.fromhex(await self._source.md5_of(piece))).decode()
        headers = {**headers, "content-length": str(piece.stop - piece.start), "content-md5": md5}
        async with self._source.read(piece, self._target.limit) as body:
            request = attrs.evolve(self.request("PUT", query, headers), body=body)
            stored, _ = await self._target.server.call(request)
        REPLICATED_BYTES.add(piece.stop - piece.start, (self._target.remote,))
        return stored

    async def _upload(self, headers: Mapping[str, str]) -> Mapping[str, str]:
        source = self._source
        server = self._target.server
        pieces = await source.pieces()
        etags = await self._find_sent_parts()
        if etags is None:
            created = await server.document(self.request("POST", {"uploads": ""}, headers))
            upload_id = created.get("UploadId") or ""
            etags = {}
            await source.record(replace(source.state, upload_id=upload_id))
        await self._send_parts([piece for piece in pieces if piece.number not in etags], etags)
        request = self.request("POST", {"uploadId": source.state.upload_id})
        body = completion_document((piece.number, etags[piece.number]) for piece in pieces)
        stored, content = await server.call(attrs.evolve(request, body=body))
        server.parse(content, "CompleteMultipartUploadResult")
        return stored

    async def _find_sent_parts(self) -> dict[int, str] | None:
        """Returns the ETags of the parts in the recorded upload, or None if there is no such upload."""
        etags: dict[int, str] = {}
        while upload_id := self._source.state.upload_id:
            marker = max(etags, default=0)
            query = {"uploadId": upload_id, "part-number-marker": str(marker)}
            try:
                page = await self._target.server.document(self.request("GET", query))
            except RemoteError as error:
                if error.code != "NoSuchUpload":
                    raise
                break
            for part in page.all("Part"):
                number = part.get("PartNumber") or ""
                if number.isdecimal():
                    etags[int(number)] = part.get("ETag") or ""
            if page.get("IsTruncated") != "true" or max(etags, default=0) == marker:
                return etags
        return None

    async def _send_parts(self, pieces: Sequence[ObjectRange], etags: dict[int, str]) -> None:
        async def send(piece: ObjectRange) -> None:
            query = {"partNumber": str(piece.number), "uploadId": self._source.state.upload_id}
            etags[piece.number] = (await self._put(piece, query, {})).get("etag", "")

        await run_for_each(pieces, send, _PARTS_AT_ONCE)
