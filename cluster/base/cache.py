"""Caches with a budget in bytes, for entries whose size a client chooses.

`functools.lru_cache` counts entries, so 4,096 entries of one megabyte each fit into it. Use it only where the arguments
are numbers; `tests/s3/test_cache_budgets.py` enforces that.
"""

import functools
import gc
import math
import sys
from collections import OrderedDict
from collections.abc import Callable, Hashable

from cluster.base.capacity import memory_share

MIB = 1 << 20
_ENTRY_BYTES = 200  # the cache's own bookkeeping for one entry


class SizedCache[K: Hashable, V]:
    """A mapping that evicts its oldest entries when their sizes exceed `budget` bytes. Not thread-safe.

    The budget is smaller in a process whose memory limit is below 512 MiB.
    """

    def __init__(self, budget: int) -> None:
        self._budget = budget * memory_share()
        self._used = 0
        self._values: OrderedDict[K, V] = OrderedDict()
        self._sizes: dict[K, int] = {}
        self.get: Callable[[K], V | None] = self._values.get  # None if the key is not cached

    def values(self) -> list[V]:
        """Returns all cached values."""
        return list(self._values.values())

    def put(self, key: K, value: V, size: int) -> None:
        """Stores a value that takes `size` bytes together with its key. A value above the budget is not stored."""
        self.discard(key)
        size += _ENTRY_BYTES
        if size > self._budget:
            return
        while self._used + size > self._budget:
            self.discard(next(iter(self._values)))
        self._values[key] = value
        self._sizes[key] = size
        self._used += size

    def discard(self, key: K) -> None:
        """Removes a key if it is cached."""
        self._values.pop(key, None)
        self._used -= self._sizes.pop(key, 0)


def memoize[**P, V](budget: int) -> Callable[[Callable[P, V]], Callable[P, V]]:
    """Caches the results of a pure function within `budget` bytes, arguments included.

    Arguments and results must be immutable trees of plain data. Exceptions and None are not cached.
    """

    def decorate(function: Callable[P, V]) -> Callable[P, V]:
        cache: SizedCache[Hashable, V] = SizedCache(budget)

        @functools.wraps(function)
        def memoized(*args: P.args, **kwargs: P.kwargs) -> V:
            key = (args, *kwargs.items()) if kwargs else args
            result = cache.get(key)
            if result is None:
                result = function(*args, **kwargs)
                if result is not None:
                    cache.put(key, result, deep_size((key, result), budget))
            return result

        return memoized

    return decorate


def deep_size(root: object, limit: float = math.inf) -> int:
    """Estimates the size in bytes of an object and everything it refers to. It stops counting above `limit`."""
    objects = [root]
    size = 0
    while objects and size <= limit:
        size += sum(map(sys.getsizeof, objects))
        # The garbage collector does not report the keys of a dict if they are all strings.
        keys = [key for parent in objects if type(parent) is dict for key in parent]
        children = [child for child in gc.get_referents(*objects) if not callable(child)]
        objects = keys + children
    return size
