"""Keeps the bucket records that running requests have looked up, and bounds the memory that their settings take.

A request can last for hours, and the cache may drop its bucket meanwhile. The settings of a bucket can take more than
a MiB, so a client with many such buckets could otherwise occupy that much with each of its connections. The limit
applies to each user in each account by itself, so no tenant can keep another from its buckets.
"""

from typing import NamedTuple

import attrs
from msgspec.structs import replace

from cluster.base.cache import MIB
from cluster.base.capacity import memory_share
from cluster.base.errors import OverloadedError
from cluster.base.path_sizes import SMALL_WORK
from cluster.base.requesters import current_requester
from cluster.objects.model import Bucket

_USER_BYTES = 16 * MIB  # in a process with ample memory


class _Holder(NamedTuple):
    """Who is charged. All unsigned requests are one user, so the owner of the bucket tells their tenants apart."""

    user: str
    owner: str


@attrs.define
class _SharedCopy:
    attributes: bytes
    requests: int = 0


class LargeSettings:
    """The large settings that the requests of a process hold. The requests of a user share one copy of each."""

    def __init__(self) -> None:
        self._user_limit = _USER_BYTES * memory_share()
        self._by_holder: dict[_Holder, dict[bytes, _SharedCopy]] = {}

    def acquire(self, holder: _Holder, attributes: bytes) -> bytes:
        """Returns the shared copy of a bucket's attributes. Raises OverloadedError if the user holds too many."""
        copies = self._by_holder.setdefault(holder, {})
        if attributes not in copies:
            if sum(map(len, copies)) >= self._user_limit:
                raise OverloadedError("the caller is using too many buckets with large settings")
            copies[attributes] = _SharedCopy(attributes)
        copy = copies[attributes]
        copy.requests += 1
        return copy.attributes

    def release(self, holder: _Holder, attributes: bytes) -> None:
        """Undoes one call of `acquire`."""
        copies = self._by_holder[holder]
        copies[attributes].requests -= 1
        if not copies[attributes].requests:
            del copies[attributes]
        if not copies:
            del self._by_holder[holder]


class HeldBuckets:
    """The buckets of one request, until its response has been sent. Settings of up to 64 KiB are not counted."""

    def __init__(self, large_settings: LargeSettings) -> None:
        self._large_settings = large_settings
        self._acquired: list[tuple[_Holder, bytes]] = []  # with the attributes
        self.by_name: dict[str, Bucket] = {}

    def hold(self, bucket: Bucket) -> Bucket:
        """Returns an equal record, which the request must keep instead of this one. Raises OverloadedError."""
        if len(bucket.attributes) > SMALL_WORK:
            holder = _Holder(current_requester().user, bucket.owner)
            attributes = self._large_settings.acquire(holder, bucket.attributes)
            self._acquired.append((holder, attributes))
            bucket = replace(bucket, attributes=attributes)
        self.by_name[bucket.name] = bucket
        return bucket

    def release(self) -> None:
        """Stops counting the settings."""
        while self._acquired:
            self._large_settings.release(*self._acquired.pop())
