"""Lookups in a cold index run concurrently, and those in a cached index need no extra thread."""

import threading
from contextlib import closing
from functools import partial

import pytest

from cluster.base.threads import loop_calls
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.prefetch import PREFETCH_THREADS, PrefetchThreads, SeekLoad
from cluster.engine.index.sqlite import Index
from cluster.engine.index.threads import ReaderThread
from cluster.engine.running_calls import RunningCalls
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("lookups", "is_high"),  # the milliseconds and the pages of each
    [
        pytest.param([(16, 2)] * 30, True, id="hard disk"),
        pytest.param([(500, 64)], True, id="one batch on a hard disk"),
        pytest.param([(16, 2), (1, 0)] * 40, True, id="half cached"),
        pytest.param([(9000, 500), (1200, 0)], False, id="cached again"),
        pytest.param([(1, 4)] * 2000, False, id="SSD"),
        pytest.param([(200, 0), (2, 1), (35, 1)] * 50, False, id="SSD with a busy processor"),
    ],
)
def test_only_sustained_seeks_make_an_index_cold(lookups, is_high):
    load, now = SeekLoad(), 1e6
    for milliseconds, pages in lookups:
        load.record(now, now := now + milliseconds / 1000, pages)
    assert load.is_high == is_high


@pytest.mark.parametrize(("is_cold", "at_once"), [(True, PREFETCH_THREADS + 1), (False, 1)])
async def test_lookups_run_together_only_while_the_index_is_cold(tmp_path, is_cold, at_once):
    threads, may_end, answered, errors = set(), threading.Event(), [], []

    class SeekingIndex(Index):
        def heads(self, rows):
            threads.add(threading.get_ident())
            may_end.wait(60)
            return super().heads(rows)

    start = partial(ReaderThread, partial(SeekingIndex, tmp_path), RunningCalls(), errors.append)
    rows = [b"%d" % number for number in range(20)]
    with closing(Index(tmp_path, writable=True)):
        reader, prefetcher = start(), PrefetchThreads(start)
        prefetcher.is_cold = is_cold
        reads = GroupRead(reader.begin, loop_calls().soon, prefetcher=prefetcher)
        reads.set_head_receiver(lambda _, asked, error: answered.extend(asked))
        for row in rows:
            reads.read_head(row)
        await until(lambda: len(threads) >= at_once)
        may_end.set()
        await until(lambda: answered == rows)
        for one in reader, prefetcher:
            one.stop()
            one.join()
    assert (len(threads), errors) == (at_once, [])
