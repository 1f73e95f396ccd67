"""Missing shards of an unreferenced body, as from an abandoned PUT, cause no alarm."""

import pytest
import trio

from tests.support.drives.benches import LocalBench, MemoryBench, header


@pytest.mark.parametrize("kind", [LocalBench, MemoryBench])
async def test_the_status_omits_missing_shards_of_unreferenced_bodies(kind, tmp_path):
    bench = LocalBench(tmp_path) if kind is LocalBench else MemoryBench()
    async with bench.open() as drive:

        async def expect_queued(shards):
            with trio.fail_after(60):
                while (await drive.status()).missing_shards != shards:  # noqa: ASYNC110 - a drive tells nobody
                    await trio.sleep(0.01)

        for number in (1, 2):
            drive.report_bad_shard(header(number), "it was withdrawn")
        await expect_queued(2)
        drive.exclude_unreferenced({header(1).data_id})
        await expect_queued(1)
        drive.exclude_unreferenced(())
        await expect_queued(2)
