"""A gateway writes shard files under leases, and the drive keeps its rows and its health (ADR 24)."""

import errno
import math
import threading
from random import Random

import pytest
import trio

from cluster.drives.drive import DriveError, DriveFullError, DriveState
from cluster.engine.local.shards.files import shard_path
from cluster.erasure.shard_format import DIGEST_BYTES
from cluster.rpc.drive import RemoteDrive
from tests.support.drives.benches import BLOCK, LocalBench, Tools, expect_hang, header, stage
from tests.support.drives.gateway_bench import GatewayBench, through_gateway
from tests.support.drives.remote_bench import HERE, THERE, serving
from tests.support.sim.network import LinkSettings, SimNetwork
from tests.support.waiting import until

BLOCKS = [b"a" * BLOCK, b"b" * BLOCK]


class HangingSync(Tools):
    def __init__(self):
        self.has_begun, self.may_end = threading.Event(), threading.Event()

    def sync_file(self, fd):
        self.has_begun.set()
        self.may_end.wait(60)
        super().sync_file(fd)


@pytest.fixture
def bench(tmp_path):
    return GatewayBench(tmp_path)


def file_of(bench, number=1):
    return shard_path(bench.root, header(number).data_id, 0)


async def test_after_a_failed_sync_no_other_lease_is_acknowledged(bench):
    async with (
        bench.open() as drive,
        through_gateway(bench.drive, bench.plan.cluster, slow := HangingSync()) as other,
    ):

        async def write_elsewhere():
            with pytest.raises(DriveError, match="a write failed"):
                await stage(other, header(2), BLOCKS)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write_elsewhere)
            await until(slow.has_begun.is_set)
            bench.tools.failing = "sync"
            with pytest.raises(DriveError):
                await stage(drive, header(1), BLOCKS)
            assert bench.drive.state is drive.state is DriveState.FAULTY
            slow.may_end.set()


async def abandon_in_sync(drive, tools):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stage, drive, header(1), BLOCKS)
        await until(tools.has_begun.is_set)
        nursery.cancel_scope.cancel()


async def test_the_error_of_an_abandoned_sync_is_reported(bench):
    async with bench.open() as drive:
        tools = drive.files.ops = HangingSync()
        await abandon_in_sync(drive, tools)
        with pytest.raises(DriveError, match="still being written"):
            bench.drive.open_stage(header(1), 0)
        tools.failing = "sync"
        tools.may_end.set()
        await until(lambda: bench.drive.state is DriveState.FAULTY)


async def test_a_call_that_hangs_in_a_gateway_takes_the_drive_out_of_service(bench):
    async with bench.open() as drive:
        tools = drive.files.ops = HangingSync()
        await abandon_in_sync(drive, tools)
        await until(lambda: drive.files.report_activity() or bench.drive._busy_gateways)
        expect_hang(bench.drive)
        await until(lambda: drive.files.report_activity() or bench.drive.state is DriveState.HUNG)
        assert bench.drive._busy_gateways, "the drive could be reopened while the call hangs"
        tools.failing = "sync"
        tools.may_end.set()
        await until(lambda: drive.files.report_activity() or not bench.drive._busy_gateways)
        await until(lambda: bench.drive.write_failure)
        assert "Input/output error" in bench.drive.write_failure.reason


async def test_a_gateway_stops_waiting_for_a_call_that_hangs(bench):
    async with bench.open() as drive:
        tools = drive.files.ops = HangingSync()
        drive.files._hung_seconds = -math.inf

        async def report():
            await until(tools.has_begun.is_set)
            drive.files.report_activity()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(report)
            with pytest.raises(DriveError, match="hangs"):
                await stage(drive, header(1), BLOCKS)
        tools.may_end.set()
        await until(lambda: not file_of(bench).exists())


async def test_a_shortage_of_descriptors_fails_only_the_shard(bench):
    async with bench.open() as drive:
        bench.tools.failing, bench.tools.error = "append", OSError(errno.EMFILE, "too many")
        with pytest.raises(DriveError):
            await stage(drive, header(1), BLOCKS)
        await until(lambda: not file_of(bench).exists())
        assert bench.drive.state is DriveState.ACTIVE


@pytest.mark.parametrize("end", ["abort", "death"])
async def test_an_unfinished_file_is_removed_and_a_stored_one_stays(bench, end):
    async with bench.open() as drive:
        await stage(drive, header(2), BLOCKS)
        stages = [drive.open_stage(header(number), 0) for number in (1, 2)]
        for one in stages:
            await one.write(BLOCKS)
        assert file_of(bench).exists()
        if end == "death":
            drive.leases.revoke_all()
        for one in stages:
            one.abort()
        await until(lambda: not file_of(bench).exists() and not bench.drive._writing)
        assert await drive.read_blocks(header(2), 0, [BLOCK] * 2) == BLOCKS


async def test_a_lease_ends_with_its_drive_and_the_next_start_removes_its_file(tmp_path):
    bench = LocalBench(tmp_path)
    async with bench.open() as drive:
        lease = drive.lease_shard(header(1), 0)
        file_of(bench).write_bytes(b"unfinished")
    with pytest.raises(DriveError, match="closed"):
        lease.commit(10)
    async with bench.open():
        await until(lambda: not file_of(bench).exists())


async def test_a_shard_that_does_not_fit_is_refused_before_its_first_block(bench):
    """Only then can the coordinator on another node still code the body for fewer drives."""
    async with bench.open() as drive, trio.open_nursery() as nursery:
        await bench.drive.measure()
        network = SimNetwork(Random(1), nursery, LinkSettings(delay=0.001, jitter=0))
        drive.incarnations = None  # for pings, which a real gateway does not answer
        async with serving(
            drive, network.transport(HERE), network.transport(THERE), bench.runtime
        ) as node:
            with pytest.raises(DriveFullError):
                await RemoteDrive(node, drive.drive_id).open_stage(header(1), 1 << 60).write([b"a"])
        nursery.cancel_scope.cancel()


async def test_the_gateway_writes_every_shard_that_is_too_large_for_the_index(bench):
    async with bench.open() as drive:
        drive.files.ops, bench.tools.failing = Tools(), "sync"
        block = bytes(drive.files.row_bytes + 1)
        await drive.open_stage(header(1), len(block)).close(bytes(DIGEST_BYTES), [block])
        assert file_of(bench).exists()
        assert await drive.read_blocks(header(1), 0, [len(block)]) == [block]
