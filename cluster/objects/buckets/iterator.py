"""Iterates over all buckets with their settings, of which only a page is in memory at a time."""

from collections import deque
from collections.abc import Awaitable, Callable, Sequence

from cluster.objects.model import Bucket


class BucketIterator:
    """An asynchronous iterator over the buckets, in the order of their names.

    `read_page` returns some of the buckets that follow a name, and none at the end. Its errors propagate. Unlike an
    asynchronous generator, the iterator need not be closed.
    """

    def __init__(self, read_page: Callable[[str], Awaitable[Sequence[Bucket]]]) -> None:
        self._read_page = read_page
        self._page = deque[Bucket]()
        self._after = ""

    def __aiter__(self) -> BucketIterator:
        return self

    async def __anext__(self) -> Bucket:
        if not self._page:
            self._page.extend(await self._read_page(self._after))
        if not self._page:
            raise StopAsyncIteration
        bucket = self._page.popleft()
        self._after = bucket.name
        return bucket
