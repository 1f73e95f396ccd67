"""The scrubber's check of a shard file."""

from cluster.engine.index.rows import ShardRow
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.shards.check import check_shard
from cluster.engine.local.shards.files import ShardWriter, shard_path
from cluster.erasure.codec import CODEC
from cluster.erasure.shard_format import DIGEST_BYTES, ShardHeader

CLUSTER, DATA = b"c" * 16, b"d" * 16


def test_a_shard_with_as_many_stripes_as_one_of_5_gib_is_intact(tmp_path):
    stripes = (5 << 30) // 65536
    header = ShardHeader(data_id=DATA, owner=b"key", position=0, k=1, m=1, block=1, codec=CODEC)
    path = shard_path(tmp_path, DATA, 0)
    path.parent.mkdir(parents=True)
    writer = ShardWriter(tmp_path, CLUSTER, header, FileOps())
    writer.begin()
    writer.finish(bytes(stripes * DIGEST_BYTES), [b"x"] * stripes)
    row = ShardRow(data_id=DATA, position=0, owner=b"key", payload_bytes=stripes)
    assert sum(check_shard(tmp_path, CLUSTER, row, FileOps())) >= path.stat().st_size
