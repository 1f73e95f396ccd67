"""Copies the data of one version, and verifies it before the copy becomes visible.

An ETag is normally the MD5 of the data, or of the MD5s of its parts. The target computes these anyway, so an object is
streamed once, in its original parts, and is committed only if they yield the source's ETag. If the ETag is something
else, as for encrypted objects, each piece is read twice: once for its MD5, and once to be sent with that as
Content-MD5.
"""

import base64
import hashlib
import math
import re
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from itertools import accumulate, pairwise

import attrs
import trio

from cli.migrate.attributes import import_headers, report_dropped
from cli.migrate.context import BucketMigration
from cli.migrate.source import OriginalVersion
from cluster.base.supervision import run_for_each
from ext.remotes.listing import ListedVersion
from s3.bodies.decoding import MAX_PUT_BYTES
from s3.objects.lock import Lock
from s3.ops.objects import MAX_PARTS
from s3.protocol.checksums import ALGORITHMS
from s3.remote import RemoteError, RemoteObject, RemoteResponse, RemoteUpload, with_retries

_MD5_ETAG = re.compile(r"[0-9a-f]{32}(?:-([1-9][0-9]{0,4}))?")
_RANGE_BYTES = 64 << 20  # of a part, if the original parts are unknown
_PARTS_AT_ONCE = 4  # of one object
_ABORT_SECONDS = 10.0
_EMPTY_MD5 = hashlib.md5(usedforsecurity=False).hexdigest()
_OTHER_CHECKSUM = "The source does not show the parts of this object, so the checksum of the copy's parts differs."
_CHECKSUM_HEADERS = {algorithm.header.decode(): name for name, algorithm in ALGORITHMS.items()}


class _ETagMismatchError(Exception):
    """The data does not have the MD5 that its ETag suggests."""


@attrs.frozen
class VersionCopy:
    """The transfer of one version. `conditions` has the headers of preconditions, and `identity` its id or time."""

    bucket: BucketMigration
    key: str
    version: ListedVersion
    original: OriginalVersion
    conditions: Mapping[str, str]
    identity: Mapping[str, str]

    @property
    def _copy(self) -> RemoteObject:
        return RemoteObject(self.bucket.run.target, self.bucket.name, self.key)

    async def run(self) -> str:
        """Returns the id of the copy, which is empty in an unversioned bucket. Raises RemoteError."""
        etag = _MD5_ETAG.fullmatch(self.version.etag)
        is_multipart = (etag is not None and etag[1]) or self.version.size > MAX_PUT_BYTES
        transfer = self._upload if is_multipart else self._put
        if etag is not None:
            with suppress(_ETagMismatchError):
                return await transfer(trusts_etag=True)
        await self.original.verify()
        return await transfer(trusts_etag=False)

    async def _put(self, *, trusts_etag: bool) -> str:
        run = self.bucket.run
        read = self.original.open
        async with run.transfers:
            md5 = self.version.etag if trusts_etag else await digest_of(read(), "md5")
            async with read() as original:
                self._require_size(original.headers)
                headers = {**await self._describe(original.headers), **self.conditions}
                headers |= _body_headers(original.headers, md5)
                headers |= {
                    name: original.headers[name]
                    for name in _CHECKSUM_HEADERS.keys() & original.headers.keys()
                    if "-" not in original.headers[name]  # not a checksum of checksums
                }
                try:
                    version_id = await self._copy.put(original.body, headers)
                except RemoteError as error:
                    if trusts_etag and error.code == "BadDigest":
                        raise _ETagMismatchError from error
                    raise
        run.report.counts.copied_bytes += self.version.size
        self._report(original.headers, matches_etag=md5 == self.version.etag)
        return version_id

    async def _upload(self, *, trusts_etag: bool) -> str:
        run = self.bucket.run
        original = await self.original.head()
        self._require_size(original)
        etag = _MD5_ETAG.fullmatch(self.version.etag)
        sizes = await self.original.part_sizes(int(etag[1])) if etag and etag[1] else ()
        if trusts_etag and not sizes:
            raise _ETagMismatchError
        headers = await self._describe(original)
        for name in _CHECKSUM_HEADERS.keys() & original.keys():
            headers["x-amz-checksum-algorithm"] = _CHECKSUM_HEADERS[name]
            headers["x-amz-checksum-type"] = "COMPOSITE" if "-" in original[name] else "FULL_OBJECT"
        is_composite = headers.get("x-amz-checksum-type") == "COMPOSITE"
        await self._copy.abort_uploads()  # of an interrupted migration
        upload = await self._copy.begin_upload(headers)
        try:
            md5s = await self._send_parts(upload, self._ranges(sizes), trusts_etag=trusts_etag)
            matches_etag = _multipart_etag(md5s) == self.version.etag
            if trusts_etag and not matches_etag:
                run.report.counts.copied_bytes -= self.version.size
                raise _ETagMismatchError  # noqa: TRY301 - the upload must be aborted
            headers = {"x-amz-mp-object-size": str(self.version.size), **self.conditions}
            # A repeated completion is quick, and has the same result.
            version_id = await upload.complete(headers) or await upload.complete(headers)
        except BaseException:
            with trio.move_on_after(_ABORT_SECONDS, shield=True), suppress(RemoteError):
                await upload.abort()
            raise
        self._report(original, matches_etag=matches_etag or not sizes)
        if is_composite and not (sizes or matches_etag):
            self.bucket.report(_OTHER_CHECKSUM, self.key, self.version)
        return version_id

    def _ranges(self, sizes: Sequence[int]) -> list[range | None]:
        """Returns the bytes of each part of these sizes, or of equal parts if there are none. None means all."""
        size = self.version.size
        if len(sizes) == 1 or not size:
            return [None]
        step = max(_RANGE_BYTES, math.ceil(size / MAX_PARTS))
        stops = list(accumulate(sizes)) if sizes else [*range(step, size, step), size]
        return [range(start, stop) for start, stop in pairwise([0, *stops])]

    async def _send_parts(
        self, upload: RemoteUpload, spans: Sequence[range | None], *, trusts_etag: bool
    ) -> list[str]:
        """Returns the MD5 of each part."""
        run = self.bucket.run
        md5s: dict[int, str] = {}

        async def send(number: int, span: range | None) -> None:
            if span is not None and not span:  # no Range can ask for it
                await upload.put_part(number, b"", {})
                md5s[number] = _EMPTY_MD5
                return
            md5 = "" if trusts_etag else await digest_of(self.original.open(span), "md5")
            async with self.original.open(span) as part:
                headers = _body_headers(part.headers, md5)
                await upload.put_part(number, part.body, headers)
            md5s[number] = md5 or upload.etags[number].strip('"')
            run.report.counts.copied_bytes += int(headers["content-length"])

        async def keep_sending(index: int) -> None:
            async with run.transfers:
                await with_retries(partial(send, index + 1, spans[index]))

        await run_for_each(range(len(spans)), keep_sending, _PARTS_AT_ONCE)
        return [md5s[number] for number in sorted(md5s)]

    async def _describe(self, headers: Mapping[str, str]) -> dict[str, str]:
        attributes = await self.original.attributes(headers, has_lock=self.bucket.has_lock)
        if (defaults := self.bucket.new_locks) is not None:
            now = self.bucket.run.target.now()
            lock = defaults.protect(Lock(), now) if defaults.mode else Lock()
            attributes = attrs.evolve(attributes, lock=lock)
        if self.bucket.lift_encryption and not _is_encrypted(headers):
            await self.bucket.lift_encryption()
        return {**import_headers(self.version, attributes), **self.identity}

    def _require_size(self, headers: Mapping[str, str]) -> None:
        if headers.get("content-length") != str(self.version.size):
            message = "the object does not have the size that its listing shows"
            raise RemoteError("the source", 200, "SizeMismatch", message)

    def _report(self, headers: Mapping[str, str], *, matches_etag: bool) -> None:
        report_dropped(self.bucket, self.key, self.version, headers)
        if not (matches_etag or _is_encrypted(headers)) and _MD5_ETAG.fullmatch(self.version.etag):
            reason = (
                "The data does not match its ETag, although two reads agree. It was copied as it is. Either the "
                "source does not use MD5 for ETags, or the object is corrupt there."
            )
            self.bucket.report(reason, self.key, self.version, is_loss=False)


async def digest_of(read: AbstractAsyncContextManager[RemoteResponse], algorithm: str) -> str:
    """Returns the hexadecimal digest of a response body. Raises RemoteError."""
    digest = hashlib.new(algorithm, usedforsecurity=False)
    async with read as response:
        async for piece in response.body:
            digest.update(piece)
    return digest.hexdigest()


def _is_encrypted(headers: Mapping[str, str]) -> bool:
    return any(name.startswith("x-amz-server-side-encryption") for name in headers)


def _body_headers(original: Mapping[str, str], md5: str) -> dict[str, str]:
    headers = {"content-length": original.get("content-length", "0")}
    if md5:
        headers["content-md5"] = base64.b64encode(bytes.fromhex(md5)).decode()
    return headers


def _multipart_etag(md5s: Sequence[str]) -> str:
    digest = hashlib.md5(bytes.fromhex("".join(md5s)), usedforsecurity=False)
    return f"{digest.hexdigest()}-{len(md5s)}"
