"""Which shards a drive keeps in its index, and sends along with their records (ADR 34)."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from cluster.drives.drive import ShardCorruptError
from cluster.engine.index.group_read import GroupRead
from cluster.engine.local.health import ShardDamaged
from cluster.engine.local.shards.files import shard_path
from cluster.engine.rows.small_shards import SmallShards, row_shard_limit
from cluster.register.messages import Accepted, Value
from tests.support.drives.benches import (
    BLOCK,
    LocalBench,
    accept,
    at,
    expect,
    header,
    query,
    stage,
    stored,
)
from tests.support.waiting import until


@pytest.mark.parametrize(("nodes", "kib"), [(1, 16), (3, 64)])
def test_only_a_cluster_keeps_larger_shards_in_the_index(nodes, kib):
    layout = SimpleNamespace(nodes=range(nodes), block=BLOCK)
    assert row_shard_limit(layout) == kib * 1024


async def test_a_query_brings_the_shard_if_it_asks_for_it_and_the_shard_is_intact(tmp_path):
    bench = LocalBench(tmp_path)
    ballot, asking = at(bench, 1), replace(query(), with_shards=True)
    shard = header(1, ballot)
    async with bench.open() as drive:
        await stage(drive, shard, [b"data"])
        await expect(drive, accept(ballot, stored(ballot, shard)), Accepted)
        assert (await expect(drive, query(), Value)).shards == {}
        assert (await expect(drive, asking, Value)).shards == {0: b"data"}
        drive.directory.writer._db.execute("UPDATE body SET data = x'00000000'")
        assert (await expect(drive, asking, Value)).shards == {}


async def test_a_repair_that_goes_into_the_index_removes_the_former_file(tmp_path, monkeypatch):
    bench, block = LocalBench(tmp_path), bytes(30_000)
    path = shard_path(bench.root, header().data_id, 0)
    async with bench.open() as drive:
        await stage(drive, header(), [block])
        assert path.exists()
        monkeypatch.setattr("cluster.engine.local.drive.row_shard_limit", lambda _: BLOCK)
        await stage(drive, header(), [block])
        await until(lambda: not path.exists())
        assert await drive.read_blocks(header(), 0, [len(block)]) == [block]


def test_the_index_is_not_searched_for_shards_that_are_files():
    scheduled, found = [], []
    shards = SmallShards(GroupRead(lambda *_: None, scheduled.append))
    shards.read(SimpleNamespace(data_id=b"", size=4 * 16_384 + 1, k=4), None, found.append)
    assert (scheduled, found) == ([], [{}])


async def test_a_corrupt_shard_in_the_index_is_reported_like_a_corrupt_file(tmp_path):
    bench = LocalBench(tmp_path)
    async with bench.open() as drive:
        await stage(drive, header(), [b"data"])
        drive.directory.writer._db.execute("UPDATE body SET data = x'00000000'")
        with pytest.raises(ShardCorruptError):
            await drive.read_blocks(header(), 0, [4])
        assert [one.total for one in bench.runtime.events if isinstance(one, ShardDamaged)] == [1]
