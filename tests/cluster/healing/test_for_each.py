"""Work that fails for some of many items is repeated for these, one by one."""

import trio
import trio.lowlevel

from cluster.base.errors import UnavailableError
from cluster.healing.row_repair import for_each


async def test_an_item_that_fails_among_many_is_retried_alone():
    busy, done = 0, []

    async def work(item):
        nonlocal busy
        if busy >= 2:
            raise UnavailableError("busy")
        busy += 1
        await trio.lowlevel.checkpoint()
        busy -= 1
        done.append(item)
        return True

    assert await for_each(range(10), 5, work) == 0
    assert sorted(done) == list(range(10))


async def test_an_item_that_also_fails_alone_ends_the_retry():
    tried = []

    async def work(item):
        tried.append(item)
        return item not in {3, 4, 7}

    assert await for_each(range(10), 1, work) == 3
    assert tried == [*range(10), 3]
    assert await for_each([], 5, work) == 0
