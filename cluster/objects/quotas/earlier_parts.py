"""Counts the parts that were uploaded before their bucket had a quota.

A part counts through the record of its key (see CountPart). That costs a second write, which is made only where a
quota applies.
"""

from collections.abc import Callable
from contextlib import suppress

import trio

from cluster.base.errors import NotFoundError
from cluster.metadata.register_client import RegisterRef
from cluster.objects.model import Bucket, Objects, UploadInfo
from cluster.objects.quotas.enforcement import Quotas
from cluster.register.counts import counted_bytes

_PAGE = 1000
_DELAY = 3  # seconds of delay per second of work, to leave most of the time to clients


async def count_earlier_parts(
    objects: Objects, quotas: Quotas, bucket: Bucket, key_ref: Callable[[bytes], RegisterRef]
) -> None:
    """Adds the uncounted parts of a bucket to their uploads. `key_ref` returns the register of a key."""
    start = b""
    has_more = True
    while has_more:
        began = trio.current_time()
        uploads, has_more = await objects.list_uploads(bucket, prefix=b"", start=start, limit=_PAGE)
        for info in uploads:
            with suppress(NotFoundError):  # it was completed or aborted meanwhile
                stored = await _add_up_parts(objects, bucket, info)
                upload = await objects.get_upload(bucket, info.key, info.upload.upload_id)
                if stored > upload.counted_bytes:
                    missing = stored - upload.counted_bytes
                    ref = key_ref(info.key)
                    await quotas.count_part(bucket, ref, upload.upload_id, missing, is_new=False)
            start = info.key + b"\0"
        await trio.sleep(_DELAY * (trio.current_time() - began))


async def _add_up_parts(objects: Objects, bucket: Bucket, info: UploadInfo) -> int:
    """Returns the bytes with which the stored parts of an upload count towards a quota."""
    size = 0
    after = 0
    has_more = True
    while has_more:
        parts, has_more = await objects.list_parts(
            bucket, info.key, info.upload.upload_id, after=after, limit=_PAGE
        )
        for listed in parts:
            size += counted_bytes(info.key, listed.part.size, listed.part.attributes)
            after = listed.part.number
    return size
