"""Runs a request on a cached bucket record, and runs it again if that record turns out to be stale (ADR 33).

This saves the lookup of the bucket, because the quorum round of the key refuses a stale record. It is correct only for
operations that cannot succeed or have an effect without that round. An error that is raised before the round, such as a
denial, is sent only after a lookup has shown that the record is current.
"""

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from cluster.base.errors import ClusterError, NotFoundError, OutcomeUnknownError, StaleBucketError
from cluster.objects.model import Bucket
from s3.authorization.access import RequestAccess
from s3.errors import S3Error
from s3.protocol.messages import RequestBody, Response, is_replayable

CACHED_BUCKET_OPERATIONS = frozenset({"GetObject", "HeadObject", "PutObject"})


async def run_on_cached_bucket(
    cached: Bucket,
    body: RequestBody,
    new_access: Callable[[Bucket | None], RequestAccess],
    run: Callable[[RequestAccess, RequestBody], Awaitable[Response]],
) -> Response:
    """Returns or raises what `run` would with the current record of the bucket.

    Args:
        cached: A result of Objects.cached_bucket.
        body: The unread body of the request, of at most MAX_CACHED_BUCKET_BYTES. Unless it `is_replayable`,
            the operation must validate the record before it reads the body.
        new_access: Creates an authorizer that uses the given record, or that looks the bucket up.
        run: Authorizes the request and runs its operation.
    """
    access = new_access(cached)
    replayable = _ReplayableBody(body)
    try:
        return await run(access, replayable)
    except StaleBucketError:
        if replayable.is_spent:
            raise
        access = new_access(None)
    except OutcomeUnknownError:
        raise  # a write may have taken effect, so its promises have validated the record
    except S3Error, ClusterError:
        if access.has_read_key or replayable.is_spent:
            raise
        access = new_access(None)
        if _has_same_content(cached, await access.look_up(cached.name)):
            raise
    replayable.rewind()
    return await run(access, replayable)


def _has_same_content(cached: Bucket, current: Bucket | NotFoundError) -> bool:
    if not isinstance(current, Bucket):
        return False
    return current == replace(cached, epoch=current.epoch, is_cached=False)


class _ReplayableBody:
    """A RequestBody that keeps the bytes that were read from it, if it is short."""

    def __init__(self, body: RequestBody) -> None:
        self._body = body
        self.length = body.length
        self._kept = bytearray()
        self._position = 0
        self.is_spent = False  # bytes were read that were not kept

    def rewind(self) -> None:
        """Makes the next read begin at the first byte."""
        self._position = 0

    async def readinto(self, buffer: memoryview) -> int:
        """See RequestBody."""
        if not is_replayable(self._body):
            self.is_spent = True
            return await self._body.readinto(buffer)
        count = min(len(buffer), len(self._kept) - self._position)
        if count:
            buffer[:count] = self._kept[self._position : self._position + count]
        else:
            count = await self._body.readinto(buffer)
            self._kept += buffer[:count]
        self._position += count
        return count
