"""A slow drive syncs concurrent shard files in groups, and every error reaches its own writer (ADR 91)."""

import errno
import os
import threading
from contextlib import asynccontextmanager
from pathlib import Path

import attrs
import pytest
import trio
from msgspec.structs import replace

from cluster.drives.drive import DriveError, DriveFullError, DriveState
from cluster.engine.local.shards import group_sync
from cluster.engine.local.shards.files import shard_path
from cluster.erasure.shard_format import DIGEST_BYTES
from tests.support.drives.benches import BLOCK, LocalBench, Tools, expect_hang, header, stage
from tests.support.drives.gateway_bench import GatewayBench
from tests.support.waiting import until

BLOCKS = [b"a" * BLOCK, b"b" * BLOCK]
GROUP = range(2, 12)


class Disk(Tools):
    """Records calls by their paths, fails those in `errors` once, and holds the syncs of files at a gate."""

    def __init__(self):
        self.calls, self.errors, self.gate = [], {}, threading.Event()
        self.gate.set()

    def note(self, verb, path):
        path = Path(f"/proc/self/fd/{path}").readlink() if isinstance(path, int) else path
        self.calls.append((verb, path))
        if verb == "sync_file":
            self.gate.wait(60)
        if code := self.errors.pop((verb, path), 0):
            raise OSError(code, os.strerror(code))

    def count(self, verb):
        return sum(one == verb for one, _ in self.calls)

    def write_back(self, fd, *, wait):
        self.note("write_back", fd)
        super().write_back(fd, wait=wait)

    def sync_file(self, fd):
        self.note("sync_file", fd)

    def sync_directory(self, path):
        self.note("sync_directory", path)

    def bypass_cache(self, fd, *, on):
        self.note("bypass_cache", fd)
        return False

    def drop_cache(self, fd):
        self.note("drop_cache", fd)


@pytest.fixture(params=[LocalBench, GatewayBench])
def bench(request, tmp_path, monkeypatch):
    monkeypatch.setattr(group_sync, "_MANY_SHARDS", 0)
    bench = request.param(tmp_path)
    bench.tools, bench.settings = Disk(), attrs.evolve(bench.settings, slow_sync_seconds=0)
    yield bench
    bench.tools.gate.set()


@asynccontextmanager
async def opened(bench):
    with trio.fail_after(60):
        async with bench.open() as drive:
            await until(lambda: bench.drive._syncs.is_wanted)
            bench.tools.calls.clear()
            yield drive


def count_groups():
    return [meter.series.get((), [0])[0] for meter in (group_sync._GROUPS, group_sync._FILES)]


def file_of(bench, number):
    return shard_path(bench.root, header(number).data_id, 0)


@asynccontextmanager
async def waiting_group(bench, drive, **options):
    """Keeps the shards of GROUP waiting behind shard 1. Yields their errors and their cancel scopes, by number."""
    errors, scopes = {}, {}

    async def write(number):
        with trio.CancelScope() as scopes[number]:
            try:
                writing = drive.open_stage(header(number), 0, **options)
                await writing.close(bytes(2 * DIGEST_BYTES), BLOCKS)
            except DriveError as error:
                errors[number] = error

    bench.tools.gate.clear()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(write, 1)
        await until(lambda: bench.tools.count("sync_file"))
        for number in GROUP:
            nursery.start_soon(write, number)
        await until(lambda: len(bench.drive._syncs._waiting) == len(GROUP))
        yield errors, scopes
        bench.tools.gate.set()


async def test_a_group_syncs_each_file_and_each_directory_once(bench):
    async with opened(bench) as drive:
        async with waiting_group(bench, drive) as (errors, _):
            groups, files = count_groups()
        assert count_groups() == [groups + 2, files + 1 + len(GROUP)]
        assert not errors
        directories = {file_of(bench, number).parent for number in GROUP}
        assert bench.tools.count("sync_directory") == 1 + len(directories) < len(GROUP)
        for number in GROUP:
            assert bench.tools.calls.count(("sync_file", file_of(bench, number))) == 1
            assert await drive.read_blocks(header(number), 0, [BLOCK] * 2) == BLOCKS


async def test_syncs_are_grouped_only_if_there_are_many_writers(bench, monkeypatch):
    async with opened(bench) as drive:
        monkeypatch.undo()
        groups, files = count_groups()
        others = [bench.drive.open_stage(header(number), 0) for number in range(30, 60)]
        await stage(drive, header(1), BLOCKS)
        assert count_groups() == [groups + 1, files + 1]
        for other in others:
            other.abort()
        async with trio.open_nursery() as nursery:
            bench.tools.gate.clear()
            for number in range(2, 6):
                nursery.start_soon(stage, drive, header(number), BLOCKS)
            await until(lambda: bench.tools.count("sync_file") == 5)
            bench.tools.gate.set()
        assert count_groups() == [groups + 1, files + 1]


class UncommittedRows(trio.abc.Instrument):
    """Records after each tick how many rows of shards wait for their commit, if there are any."""

    def __init__(self, commits):
        self.commits = commits
        self.counts = []

    def before_io_wait(self, _timeout):
        batches = filter(None, [self.commits.batch, self.commits.in_flight])
        if count := sum(len(batch.shards) for batch in batches):
            self.counts.append(count)


async def test_the_repairs_of_a_group_add_their_rows_in_one_tick(bench):
    """So they share a commit, unless a late wake-up makes Trio run its callbacks in the middle of that tick."""
    async with opened(bench):
        rows = UncommittedRows(bench.drive._commits)
        trio.lowlevel.add_instrument(rows)
        async with waiting_group(bench, bench.drive, for_repair=True) as (errors, scopes):
            scopes[1].cancel()  # it is not part of the group
        assert not errors
        assert rows.counts[0] == len(GROUP)


@pytest.mark.parametrize("verb", ["write_back", "sync_file"])
async def test_a_file_without_space_fails_alone_and_is_not_synced_again(bench, verb):
    async with opened(bench) as drive:
        async with waiting_group(bench, drive) as (errors, _):
            bench.tools.errors[verb, file_of(bench, 5)] = errno.ENOSPC
        assert {number: type(error) for number, error in errors.items()} == {5: DriveFullError}
        assert bench.tools.calls.count(("sync_file", file_of(bench, 5))) == (verb == "sync_file")
        await until(lambda: not file_of(bench, 5).exists())


async def test_a_directory_that_cannot_be_synced_fails_all_its_files(bench):
    def refuse(_):
        raise OSError(errno.EMFILE, "too many open files")

    async with opened(bench) as drive:
        async with waiting_group(bench, drive) as (errors, _):
            bench.tools.sync_directory = refuse
        del bench.tools.sync_directory
        assert set(errors) >= set(GROUP)
        await stage(drive, header(20), BLOCKS)


@pytest.mark.parametrize("verb", ["write_back", "sync_file"])
async def test_after_an_io_error_no_file_of_the_group_is_acknowledged(bench, verb):
    async with opened(bench) as drive:
        async with waiting_group(bench, drive) as (errors, _):
            bench.tools.errors[verb, file_of(bench, 5)] = errno.EIO
        assert set(errors) >= set(GROUP)
        assert bench.drive.state is DriveState.FAULTY


async def test_cancelled_writers_leave_no_files_and_fail_no_others(bench):
    async with opened(bench) as drive:
        async with waiting_group(bench, drive) as (errors, scopes):
            scopes[5].cancel()
            await until(lambda: not file_of(bench, 5).exists())
            scopes[1].cancel()
        assert not errors
        await until(lambda: not file_of(bench, 1).exists())
        assert bench.drive.state is DriveState.ACTIVE


async def test_a_hung_sync_releases_all_writers_and_its_late_error_is_kept(bench):
    bench.settings = attrs.evolve(bench.settings, guard_seconds=0.02)
    async with opened(bench) as drive:
        async with waiting_group(bench, drive) as (errors, _):
            expect_hang(bench.drive)
            await until(lambda: len(errors) == 1 + len(GROUP))
            assert bench.drive.state is DriveState.HUNG
            bench.tools.errors["sync_file", file_of(bench, 1)] = errno.EIO
        await until(lambda: bench.drive.write_failure)
        assert "Input/output error" in bench.drive.write_failure.reason


@pytest.mark.parametrize("bench", [GatewayBench], indirect=True)
async def test_an_error_that_only_the_descriptor_of_the_gateway_gets_is_reported(bench):
    async with opened(bench) as drive:
        drive.files.ops = Disk()
        drive.files.ops.errors["write_back", file_of(bench, 1)] = errno.EIO
        with pytest.raises(DriveError):
            await drive.open_stage(header(1), 0).close(bytes(2 * DIGEST_BYTES), BLOCKS)
        assert bench.drive.state is DriveState.FAULTY


async def test_parity_passes_through_the_cache_of_a_slow_drive(bench):
    async with opened(bench) as drive:
        await stage(drive, replace(header(1), position=1, k=1, m=1), BLOCKS)
        assert (bench.tools.count("bypass_cache"), bench.tools.count("drop_cache")) == (0, 1)


async def test_a_drive_counts_as_slow_only_while_its_syncs_are(bench):
    async with opened(bench) as drive:
        syncs, numbers = bench.drive._syncs, iter(range(1, 40))
        for syncs._slow_seconds, is_slow in (60.0, False), (1e-9, True):
            while syncs.is_slow != is_slow:
                await stage(drive, header(next(numbers)), BLOCKS)
