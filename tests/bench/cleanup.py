"""Benchmarks of garbage collection. Each waits until tombstones may be purged, which takes over 15 minutes."""

import hashlib
import os
import random
import time

from tests.bench.cases import delete_request
from tests.bench.core import ALL, DRIVES, GIB, KIB, MIB
from tests.bench.heavy import fill_stopped
from tests.bench.report import Row
from tests.support.disks.fill import key_of
from tests.support.e2e.live_index import read_live_index

# Object sizes and their frequencies, for inline objects, shards in the index, and shards in files.
SIZES = {200: 4, 3 * KIB: 4, 20 * KIB: 4, 50 * KIB: 4, 150 * KIB: 2, 600 * KIB: 1}
CLIENTS = 16
_HOUR = 3600.0
_LOOK_SECONDS = 10.0
_SYSTEM_ROWS = 20  # at most: layout, keys, buckets


def space(bench):
    """Compares the used bytes after overwrites and deletions with those of a new store with the same objects."""
    count, rng = 10_000 if bench.quick else 100_000, random.Random(1)
    sizes = rng.choices(list(SIZES), list(SIZES.values()), k=count)
    changes = [
        (rng.randrange(count // 10), size if rng.random() < 0.75 else None) for size in sizes
    ]
    live = {key: size for key, size in dict(changes).items() if size is not None}
    with bench.fresh_node(needed_bytes=GIB) as node:
        _change(node, list(live.items()))
        fresh = _used_bytes(node)
    with bench.fresh_node(needed_bytes=12 * GIB) as node:
        _change(node, changes)
        seconds = _wait_until_clean(node, len(live))
        used = _used_bytes(node)
    bench.add(
        Row(
            row="space.used", case=f"{count} overwrites and deletions; a new store's bytes ÷ these",
            seconds=seconds, ratio=round(sum(fresh) / sum(used), 3), baseline="a new store",
            note=f"MiB of files and indexes: {[n // MIB for n in used]}, new {[n // MIB for n in fresh]}; "
            f"{len(live)} objects of {sum(live.values()) // MIB} MiB",
        )
    )  # fmt: skip


def _change(node, changes):
    """Puts each key with its size, or deletes it. One client does all changes of a key, in order."""
    bodies = {size: os.urandom(size or 0) for size in (*SIZES, None)}
    digests = {size: hashlib.sha256(body).hexdigest() for size, body in bodies.items()}
    for start in range(0, len(changes), 10_000):  # signatures expire
        batches = [[] for _ in range(CLIENTS)]
        for key, size in changes[start : start + 10_000]:
            method = "DELETE" if size is None else "PUT"
            request = node.request(method, f"/bench/{key}", body=bodies[size], digest=digests[size])
            batches[key % CLIENTS].append(request)
        node.measure(batches, seconds=ALL)


def deletions(bench):
    """Measures the time from the last deletion until no drive has a row of the keys."""
    count = 50_000 if bench.quick else 1_000_000
    with bench.fresh_node(needed_bytes=count * 6 * KIB) as node:
        assert node.node.stop() == 0, "the node did not stop well"
        fill_stopped(node.node, "bench", count)
        node.node.start()
        begun = time.monotonic()
        for start in range(0, count, 1000):
            keys = [key_of(number).decode() for number in range(start, start + 1000)]
            node.measure([[delete_request(node, keys)]], seconds=ALL)
        note = f"the deletions took {time.monotonic() - begun:.0f} s"
        seconds = _wait_until_clean(node, 0)
    bench.add(Row(row="deletions.gone", case=f"{count} deleted keys", seconds=seconds, note=note))


def _wait_until_clean(node, live):
    def is_clean(index):
        return index.count("head") <= live + _SYSTEM_ROWS and not index.count("garbage")

    begun = time.monotonic()
    while not all(_read_indexes(node, is_clean)) and time.monotonic() - begun <= _HOUR:
        time.sleep(_LOOK_SECONDS)
    return round(time.monotonic() - begun, 1)


def _used_bytes(node):
    """Returns the size of the shard files, plus that of the indexes without their free pages."""
    files = sum(path.stat().st_size for path in node.directory.glob("drive*/shards/*/*"))
    return files, sum(_read_indexes(node, lambda index: index.file_bytes() - index.spare_bytes()))


def _read_indexes(loaded, read):
    for number in range(1, DRIVES + 1):
        yield read_live_index(loaded.node.drive(number), read)
