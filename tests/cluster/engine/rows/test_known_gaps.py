"""A known gap never hides a row that is written during its search, and new keys cost few reads."""

import random

from hypothesis import example, given, strategies as st

from cluster.base.clock import Ballot
from cluster.base.ids import RowKey
from cluster.engine.index.rows import Batch, HeadRow
from cluster.engine.rows.known_gaps import KnownGaps
from tests.support.drives.memory.index import MemoryIndex

KEYS = [RowKey(bytes([n])) for n in range(12)]


class Disk:
    """An index whose commits, reads and replies are triggered by the test."""

    def __init__(self, limit=100):
        self.index, self.batch, self.in_flight = MemoryIndex(), Batch(), None
        self.work = self.done = self.result = None
        self.rows = set()  # accepted, durable or not
        self.searches = 0
        self.gaps = KnownGaps(self, self, limit)

    def submit(self, work, done):
        self.work, self.done = work, done
        self.searches += 1

    def put(self, row):
        self.batch.heads[row] = HeadRow(row, Ballot(1, 0, 0), 0, b"", b"")
        self.rows.add(row)
        self.gaps.add_row(row)

    def delete(self, row):
        self.batch.heads[row] = None
        self.rows.discard(row)

    def commit(self, _=None):
        """Completes the batch in flight, and begins the next one."""
        if self.in_flight is not None:
            self.index.apply(self.in_flight)
        self.in_flight, self.batch = self.batch, Batch()

    def miss(self, row):
        """Looks up an absent row, which reads the index unless the row is known to be absent."""
        if row not in self.rows and row not in self.gaps:
            self.gaps.find_gap(row)

    def miss_and_put(self, row):
        """Looks up an absent row, then writes and commits it before the search begins."""
        if row not in self.rows and row not in self.gaps:
            self.put(row)
            self.commit()
            self.commit()
            self.gaps.find_gap(row)

    def read(self, _=None):
        if self.work is not None and self.result is None:
            self.result = self.work(self.index)

    def answer(self, _=None):
        self.read()
        if self.work is not None:
            done, result = self.done, self.result
            self.work = self.done = self.result = None
            done(result, "")


@given(
    st.lists(
        st.tuples(
            st.sampled_from(
                ["put", "delete", "commit", "miss", "miss", "miss_and_put", "read", "answer"]
            ),
            st.sampled_from(KEYS),
        ),
        max_size=60,
    ),
    st.sampled_from([2, 100]),
)
# A row whose commit lands after the search, though it began before.
@example(
    [(name, KEYS[at]) for name, at in [("put", 3), ("commit", 0), ("miss", 5), ("answer", 0)]], 100
)
@example([("miss_and_put", KEYS[3]), ("answer", KEYS[0])], 100)
def test_a_known_gap_has_no_row(steps, limit):
    disk = Disk(limit)
    for name, row in steps:
        getattr(disk, name)(row)
        assert not [row for row in disk.rows if row in disk.gaps]


def names(count):
    return [RowKey(b"%08d" % number) for number in range(count)]


def put_new(disk, row):
    """Whether the drive had to read the index for this new row."""
    is_known = row in disk.gaps
    disk.miss(row)
    disk.answer()
    disk.put(row)
    disk.commit()
    return not is_known


def test_a_bucket_that_was_empty_needs_one_search():
    disk, rows = Disk(limit=10_000), names(3000)
    random.Random(1).shuffle(rows)
    assert sum(put_new(disk, row) for row in rows) == 1


def test_ascending_keys_among_existing_ones_need_few_searches():
    disk, rows = Disk(limit=50), names(3000)
    for row in (rows[0], rows[-1]):
        disk.put(row)
    disk.commit()
    disk.commit()
    assert sum(put_new(disk, row) for row in rows[1:-1]) < 200


def test_unproductive_searches_become_rare():
    disk, rows = Disk(limit=100), names(40_000)
    random.Random(1).shuffle(rows)
    for row in rows[:20_000]:
        disk.put(row)
    disk.commit()
    disk.commit()
    disk.searches = 0
    for row in rows[20_000:]:
        put_new(disk, row)
    assert disk.searches < 2000
