"""Writes, reads and deletes the copies of one tier with S3 requests. Everything here raises RemoteError."""

from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import attrs

from cluster.objects.tier_storage import CopyContent
from s3.protocol.xml import Element
from s3.remote import RemoteError, RemoteObject, RemoteRequest, with_retries

_MAX_PARTS = 10_000
_RETRIES = 3  # a client may be waiting


@attrs.frozen
class RemoteCopy:
    """One object on a remote. No request names or lists any other key."""

    _object: RemoteObject

    async def write(self, content: CopyContent, part_bytes: int) -> None:
        """Stores the object, in parts if it is larger than `part_bytes`. Also raises the errors of `content`."""
        # The size of a part is rounded up twice: so that there are not too many, and so that each has whole frames.
        least = max(part_bytes, -(-content.size // _MAX_PARTS))
        step = -(-least // content.alignment) * content.alignment

        async def send(
            write: Callable[[AsyncIterable[bytes], Mapping[str, str]], Awaitable[object]],
            start: int,
        ) -> None:
            stop = min(start + step, content.size)
            async with content.open(start, stop) as body:
                await write(body, {"content-length": str(stop - start)})

        if content.size <= step:
            await with_retries(partial(send, self._object.put, 0), _RETRIES)
            return
        upload = await with_retries(self._object.begin_upload, _RETRIES)
        for number, start in enumerate(range(0, content.size, step), 1):
            await with_retries(partial(send, partial(upload.put_part, number), start), _RETRIES)
        await with_retries(upload.complete, _RETRIES)

    @asynccontextmanager
    async def read(self, start: int, stop: int) -> AsyncIterator[AsyncIterator[bytes]]:
        """Provides the bytes [start, stop)."""
        request = self._object.request("GET", {}, {"range": f"bytes={start}-{stop - 1}"})
        async with AsyncExitStack() as stack:
            response = await with_retries(
                lambda: stack.enter_async_context(self._object.server.open(request)), _RETRIES
            )
            yield response.body

    async def delete(self) -> None:
        """Deletes the object if it exists, with all its versions if the bucket keeps versions."""
        answer = await self._delete({})
        if answer.get("x-amz-delete-marker") != "true":
            return
        key = self._object.key
        page = await self._ask_bucket({"versions": "", "prefix": key}, "ListVersionsResult")
        for version in (*page.all("Version"), *page.all("DeleteMarker")):
            if version.get("Key") == key:
                await self._delete({"versionId": version.get("VersionId") or "null"})

    async def abort_uploads(self) -> None:
        """Aborts the unfinished multipart uploads of the object."""
        await with_retries(self._object.abort_uploads, _RETRIES)

    async def read_lifecycle(self) -> Element:
        """Returns the lifecycle rules of the object's bucket. There are none if the remote does not show them."""
        return await self._read_setting("lifecycle", "LifecycleConfiguration")

    async def has_object_lock(self) -> bool:
        """Returns whether the remote shows that the object's bucket has object lock."""
        setting = await self._read_setting("object-lock", "ObjectLockConfiguration")
        return setting.get("ObjectLockEnabled") == "Enabled"

    async def _read_setting(self, name: str, root: str) -> Element:
        """Returns a setting of the bucket, which is empty if the remote has none or refuses to show it."""
        try:
            return await self._ask_bucket({name: ""})
        except RemoteError as error:
            if error.is_transient:
                raise
            return Element(root)

    async def _delete(self, query: Mapping[str, str]) -> Mapping[str, str]:
        send = partial(self._object.server.call, self._object.request("DELETE", query))
        try:
            answer, _ = await with_retries(send, _RETRIES)
        except RemoteError as error:
            if error.code not in {"NoSuchKey", "NoSuchVersion"}:
                raise
            return {}
        return answer

    async def _ask_bucket(self, query: Mapping[str, str], root: str | None = None) -> Element:
        request = RemoteRequest("GET", self._object.bucket, query=query)
        return await with_retries(partial(self._object.server.document, request, root), _RETRIES)
