"""After a start with a clock that was ahead, the first writes of later starts succeed."""

import pytest

from cluster.node.startup import open_node
from cluster.state.config import Config
from tests.support.node.shifted_clock import ShiftedRuntime
from tests.support.objects.local_store import noise, put_request, read_all

HOUR = 3_600_000


@pytest.mark.long
@pytest.mark.parametrize("ahead_ms", [HOUR, 400 * 24 * HOUR])
async def test_the_first_writes_after_a_start_succeed(tmp_path, ahead_ms):
    config = Config(
        drives=(f"{tmp_path}/d{{1...6}}",), state=str(tmp_path / "state"), min_free_mib=0, min_free_ratio=0.0
    )  # fmt: skip
    async with open_node(config, ShiftedRuntime(ahead_ms=ahead_ms), {}) as node:
        bucket = await node.store.create_bucket("kept", owner="o", attributes=b"")
        await node.store.put(bucket, b"old", put_request(noise(100)))
    for size in (100_000, 100):  # in shards, and in the record
        async with open_node(config, ShiftedRuntime(), {}) as node:
            await node.store.put(bucket, b"new", put_request(noise(size)))
            assert await read_all(node.store, bucket, b"new") == noise(size)
