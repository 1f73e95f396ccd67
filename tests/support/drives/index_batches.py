"""Generates changes of an index, and reads all that it contains."""

from cluster.base.clock import Ballot
from cluster.base.ids import BucketId, DataId, RowKey
from cluster.engine.index.rows import Batch, CheckRow, HeadRow, ShardRow
from cluster.register.counts import NO_COUNTS, Counts
from cluster.register.keys import object_row
from cluster.register.messages import LIVE

BUCKET = BucketId(bytes(16))


def some_batch(rng, rowids):
    """Returns random changes to a few rows, so that later batches overlap earlier ones."""
    keys = [object_row(BUCKET, bytes([number])) for number in range(6)]
    data = [DataId(bytes([number]) * 16) for number in range(4)]

    def some(choices, value):
        return {key: value() for key in rng.sample(choices, rng.randrange(len(choices) + 1) // 2)}

    def check():
        rank, packed = rng.randbytes(1), bytes([rng.randrange(3)])
        return CheckRow(rng.randrange(9), rank, packed)

    def new_head(row):
        ballot = Ballot(rng.randrange(99), 1, 2)
        numbers = [rng.randint(1, 10_000) for _ in range(3)]
        counts = Counts(rng.randrange(2), *numbers, rng.randrange(1 << 45), rng.randrange(1 << 45))
        flags, counts = rng.choice([0, LIVE]), rng.choice([NO_COUNTS, counts, counts])
        return HeadRow(row, ballot, flags, rng.randbytes(9), rng.randbytes(24), counts)

    heads = {row: rng.choice([None, new_head(row)]) for row in some(keys, lambda: 0)}
    shards, checks = (
        [(d, p) for d in data for p in range(3)],
        [(k, d) for d in data for k in (1, 2)],
    )
    return Batch(
        heads=heads,
        chosen=set(some(keys, lambda: 0)) - heads.keys(),
        bodies={next(rowids): rng.randbytes(20) for _ in range(rng.randrange(3))},
        drop_bodies={rng.randrange(20)},
        uploads=some(keys, lambda: rng.random() < 0.5),
        shards=[
            ShardRow(data_id=d, position=p, owner=rng.choice(keys), payload_bytes=rng.randrange(9), body=3)
            for d, p in some(shards, lambda: 0)
        ],
        drop_shards=list(some(shards, lambda: 0)),
        repair_if_absent=some(shards, lambda: rng.choice(keys)),
        moving=set(shards[::2]),
        repair_entries=some(shards, lambda: rng.choice([None, (rng.choice(keys), "bad")])),
        hints=some(keys, lambda: rng.randrange(3)),
        garbage=some(data, lambda: rng.randrange(9)),
        drop_garbage=list(some(data, lambda: 0)),
        recheck_garbage=rng.random() < 0.2,
        replaced_checks=some(checks, lambda: (bytes([rng.randrange(3)]), rng.choice([None, check()]))),
        checks=some(checks, check),
        fences=some([BUCKET, BucketId(b"x" * 16)], lambda: rng.choice([None, (rng.randrange(9), True)])),
        ctl=some(["epoch", "ceiling_ms"], lambda: b"%d" % rng.randrange(9)),
    )  # fmt: skip


def everything_in(index):
    """Returns the results of all reads of an index."""
    first, last = RowKey(b""), RowKey(b"\xff")
    data = [DataId(bytes([number]) * 16) for number in range(4)]
    return {
        "heads": index.checked_heads(first, None, 99),
        "bodies": [index.body(number) for number in range(60)],
        "uploads": index.uploads(first, last, 99),
        "shards": [index.shards_of(d) for d in data],
        "totals": index.totals([BucketId(b"x" * 16), BUCKET]),
        "backlog": [index.backlog(data[:count]) for count in (0, 2)],
        "heal": index.count("heal"),
        "unchosen": [index.find_unchosen(first, count) for count in (2, 99)],
        "hints": index.hints_after(first, None, 99),
        "garbage": sorted(index.due_garbage(99, 99)),
        "checks": [sorted(index.checks_after(kind, DataId(b""), 99)) for kind in (1, 2)],
        "due checks": [sorted(index.due_checks(kind, 4, 99)) for kind in (1, 2)],
        "control": index.control(),
    }
