"""A sample of every request to a drive server."""

from cluster.erasure.shard_format import block_crcs
from cluster.register.remote_bodies import ReferenceCheck
from cluster.rpc import messages as rpc
from tests.support.rpc.samples import REQUESTS, ROW


def requests(drive, rng):
    shard = rpc.ShardName(
        rng.choice([b"d" * 16, rng.randbytes(16)]), ROW, 0, 4, 2, 65536, "isa_l_rs_cauchy/8"
    )
    yield rpc.Submit(tuple(rpc.RegisterCall(((drive, 0),), r) for r in rng.sample(REQUESTS, 2)))
    yield rpc.OpenStage(drive, shard, 100)
    write = rpc.WriteShard(
        drive, shard, 100, (10,), block_crcs(shard.header, 0, [bytes(10)]), bytes(16)
    )
    yield rpc.TransferShards((write, rpc.ReadBlocks(drive, shard, 0, (10, 65536))))
    yield rpc.ReadDigests(drive, shard, 3)
    yield rpc.StatShard(drive, shard.data_id, 0)
    yield rpc.ReportBadShard(drive, shard, "why")
    yield rpc.AskStatus(drive)
    yield rpc.CheckReferences(
        drive, (ReferenceCheck(shard.data_id, 0, 1, ROW, bytes(16), b"", False, False, 1),)
    )
    yield rpc.InvalidateDocuments((b"access/user/ann",))
    yield rpc.FetchSecrets()
