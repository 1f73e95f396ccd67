"""Loads the modules of a node faster."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager

_NEVER = 1_000_000


@contextmanager
def without_full_collections() -> Iterator[None]:
    """Keeps the cycle collector from going over all modules again and again while the block imports more.

    They are left alone for ever. That took a tenth of a node's start. Young garbage is still collected,
    which saves a megabyte.
    """
    before = gc.get_threshold()
    gc.set_threshold(*before[:2], _NEVER)
    try:
        yield
    finally:
        gc.freeze()
        gc.set_threshold(*before)
