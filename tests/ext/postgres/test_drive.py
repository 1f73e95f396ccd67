"""What a drive in PostgreSQL does beyond the contract of all drives (tests/cluster/drives/contracts)."""

import inspect
import itertools
import random
from collections.abc import Collection, Sequence
from contextlib import closing

import pytest
import trio
from click.testing import CliRunner

from cli.commands.config import config_show
from cluster.base.errors import ConfigError
from cluster.base.ids import BucketId, DataId, DriveId, RowKey
from cluster.drives.drive import DriveError, DriveFullError, DriveState, ShardCorruptError
from cluster.engine.index.check import IndexCheck
from cluster.engine.index.rows import IndexReads
from cluster.engine.index.sqlite import Index
from cluster.engine.local.format import DirectoryContent, inspect_directory
from cluster.register.keys import object_row
from cluster.register.messages import Accepted, Done, Failed, Skip
from cluster.state.config import expand_drives, load_config
from cluster.state.locations import parse_location
from ext.postgres.kind import PostgresKind, SynchronousCommitForced
from tests.support.drives.benches import (
    BLOCK,
    BUCKET,
    accept,
    at,
    expect,
    header,
    learn,
    live,
    stage,
    stored,
    tombstone,
)
from tests.support.drives.index_batches import everything_in, some_batch
from tests.support.drives.memory.index import MemoryIndex
from tests.support.drives.postgres_bench import PostgresBench
from tests.support.healing.scrubbing import scrub
from tests.support.postgres.server import PASSWORD, new_schema, shared_postgres

DATA = random.Random(1).randbytes(40 * BLOCK + 5)  # three rows
BLOCKS = [DATA[at : at + BLOCK] for at in range(0, len(DATA), BLOCK)]


@pytest.fixture
def bench():
    return PostgresBench()


async def read(drive, shard, first=0, stop=None):
    lengths = [len(block) for block in BLOCKS[first:stop]]
    return await drive.read_blocks(shard, first, lengths)


def count(bench, table):
    return bench.sql(f"SELECT count(*) FROM @.{table}")[0][0]


async def test_every_change_does_the_same_as_in_the_simulators_index(bench):
    rng, rowids, memory = random.Random(1), itertools.count(1), MemoryIndex()
    async with bench.open() as drive:
        index = drive.storage.open_check()
        for _ in range(40):
            batch = some_batch(rng, rowids)
            drive.storage.apply(batch)
            memory.apply(batch)
            assert everything_in(index) == everything_in(memory)


SAMPLES = {  # arguments for the reads of an index, by their type
    RowKey: [RowKey(b""), object_row(BUCKET, b"\3")],
    RowKey | None: [None, object_row(BUCKET, b"\5")],
    Sequence[RowKey]: [[], [object_row(BUCKET, bytes([number])) for number in range(5)]],
    DataId: [DataId(bytes(16)), DataId(b"\2" * 16)],
    DataId | None: [None, DataId(b"\3" * 16)],
    Sequence[DataId]: [[DataId(bytes([number]) * 16) for number in range(3)]],
    Collection[DataId]: [[], [DataId(b"\1" * 16)]],
    Sequence[BucketId]: [[], [BUCKET, BUCKET]],
    Sequence[int]: [range(9)],
    Skip: list(Skip),
    int: [1, 99],
    str: ["hint"],
    bytes: [b"", b"\xff"],
}


async def test_every_read_of_the_index_gives_the_same_as_in_sqlite(bench, tmp_path):
    """A new read is covered automatically, and fails here if PostgreSQL does not accept its SQL."""
    names = {name for name in vars(IndexReads) if not name.startswith("_")}
    names -= {"spare_bytes", "losses", "begin_slice", "has_time"}  # the last three are not queries
    rng, rowids = random.Random(2), itertools.count(1)
    async with bench.open() as drive:
        with (
            closing(Index(tmp_path, writable=True)) as writer,
            closing(IndexCheck(tmp_path)) as sqlite,
        ):
            for _ in range(10):
                batch = some_batch(rng, rowids)
                writer.apply(batch)
                drive.storage.apply(batch)
            postgres = drive.storage.open_check()
            for name in sorted(names | {"check_shards", "shard_bytes", "ends", "has_changes"}):
                ours, theirs = getattr(postgres, name), getattr(sqlite, name)
                types = [one.annotation for one in inspect.signature(ours).parameters.values()]
                for arguments in itertools.product(*(SAMPLES[one] for one in types)):
                    assert ours(*arguments) == theirs(*arguments), (name, arguments)


async def test_any_run_of_blocks_can_be_read_and_no_row_exceeds_a_mebibyte(bench):
    async with bench.open() as drive:
        writing = drive.open_stage(header(), 0)
        for first in range(0, 35, 7):
            await writing.write(BLOCKS[first : first + 7])
        await writing.close(bytes(16 * len(BLOCKS)), BLOCKS[35:])
        for first, stop in [(0, 41), (15, 17), (16, 32), (17, 18), (31, 41), (40, 41)]:
            assert await read(drive, header(), first, stop) == BLOCKS[first:stop]
        with pytest.raises(ShardCorruptError):
            await drive.read_blocks(header(), 40, [6])
    assert bench.sql("SELECT max(length(data)) FROM @.block") == [(1 << 20,)]


@pytest.mark.parametrize(
    "damage",
    [
        "DELETE FROM @.block WHERE number = 0",
        "DELETE FROM @.block WHERE number = 2",
        "UPDATE @.block SET (crcs, data) = (SELECT crcs, data FROM @.block WHERE number = 0) WHERE number = 1",
        "UPDATE @.block SET data = data || data WHERE number = -1",
    ],
)
async def test_the_scrubber_finds_damaged_rows(bench, damage):
    async with bench.open() as drive:
        await stage(drive, header(), BLOCKS)
        assert await scrub(bench, drive) == 0
        bench.sql(damage)
        assert await scrub(bench, drive) == 1
        assert (await drive.status()).missing_shards == 1


async def test_only_blocks_without_a_shard_or_a_stage_are_deleted(bench):
    first, second = at(bench, 1), at(bench, 2)
    kept, garbage, aborted, running, crashed = (header(n, first) for n in range(5))
    async with bench.open() as drive:
        await drive.open_stage(crashed, 0).write(BLOCKS)
        bench.crash()
    async with bench.open() as drive:
        await stage(drive, kept, BLOCKS)
        await stage(drive, garbage, BLOCKS)
        await expect(drive, accept(first, stored(first, garbage)), Accepted)
        await expect(drive, accept(second, tombstone(second, (garbage.data_id,)), base=first), Accepted)  # fmt: skip
        await expect(drive, learn(second), Done)
        while await drive.stat_shard(garbage.data_id, 0):
            await drive.collect()
        for given_up in (drive.open_stage(aborted, 0), drive.open_stage(kept, 0, for_repair=True)):
            await given_up.write(BLOCKS)
            given_up.abort()
        slow = drive.open_stage(running, 0)
        await slow.write(BLOCKS[:-1])
        await drive.sweep()
        await slow.close(bytes(16), BLOCKS[-1:])
        assert await read(drive, kept) == await read(drive, running) == BLOCKS
    assert (count(bench, "block"), count(bench, "loose")) == (2 * 4, 0)


async def test_a_repair_replaces_damaged_blocks(bench):
    async with bench.open() as drive:
        await stage(drive, header(), BLOCKS)
        bench.rot_shard(header())
        with pytest.raises(ShardCorruptError):
            await read(drive, header())
        await drive.open_stage(header(), 0, for_repair=True).close(bytes(16), BLOCKS)
        await drive.sweep()
        assert await read(drive, header()) == BLOCKS
        assert (await drive.status()).missing_shards == 0


async def test_a_full_database_accepts_shards_again_when_it_has_space(bench):
    async with bench.open() as drive:
        bench.fill()
        with pytest.raises(DriveFullError):
            await stage(drive, header(), BLOCKS)
        bench.sql("DROP TRIGGER refuse ON @.block")
        await drive.measure()
        await stage(drive, header(), BLOCKS)


async def test_a_lost_connection_for_reads_is_replaced_unnoticed(bench):
    async with bench.open() as drive:
        await stage(drive, header(), BLOCKS)
        bench.sql(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = '@' "
            "AND pid NOT IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory')"
        )
        assert await read(drive, header()) == BLOCKS
        assert (await drive.status()).state is DriveState.ACTIVE


async def test_a_node_that_has_lost_its_lock_commits_nothing_and_stays_out(bench):
    mine, ballot = PostgresKind(), at(bench, 1)
    async with bench.open(mine):
        bench.crash()
    async with bench.open(mine) as old:  # no other node took the lock meanwhile
        await stage(old, header(1), BLOCKS[:1])
        bench.crash()
        async with bench.open() as new:
            with pytest.raises(DriveError):
                await stage(old, header(2), BLOCKS[:1])
            await expect(old, accept(ballot, live(ballot)), Failed)
            assert old.state is DriveState.MISSING
            assert await new.stat_shard(header(2).data_id, 0) is None
    with pytest.raises(ConfigError, match="another node has taken over"):
        async with bench.open(mine):
            pass


async def test_no_commit_follows_a_restore_under_a_running_node(bench):
    async with bench.open() as drive:
        await stage(drive, header(1), BLOCKS[:1])
        bench.sql("UPDATE @.ctl SET value = '0' WHERE name = 'commit_seq'")
        with pytest.raises(DriveError, match="a restore has changed the schema"):
            await stage(drive, header(2), BLOCKS[:1])


async def test_commits_are_synchronous_regardless_of_the_server_setting(bench):
    bench.sql(
        "CREATE TABLE @.seen(level text); ALTER TABLE @.seen OWNER TO tester;"
        "CREATE FUNCTION @.note() RETURNS trigger LANGUAGE plpgsql AS "
        "$$ BEGIN INSERT INTO seen VALUES (current_setting('synchronous_commit')); RETURN NULL; END $$;"
        "CREATE TRIGGER note AFTER INSERT ON @.ctl EXECUTE FUNCTION @.note()"
    )
    try:
        async with bench.open() as drive:
            bench.server.configure("synchronous_commit", "off")
            await stage(drive, header(1), BLOCKS[:1])
        assert bench.runtime.events == []
        async with bench.open() as drive:
            await stage(drive, header(2), BLOCKS[:1])
    finally:
        bench.server.configure("synchronous_commit", "on")
    assert bench.sql("SELECT DISTINCT level FROM @.seen") == [("on",)]
    assert bench.runtime.events == [SynchronousCommitForced(str(bench.url))]


async def test_a_server_without_fsync_is_used_only_on_request(bench):
    url = bench.server.url(new_schema())
    try:
        async with bench.open() as drive:
            bench.server.configure("fsync", "off")
            with trio.fail_after(60):
                await drive.health.out_of_service.wait()
            assert (drive.state, "fsync = off" in drive.reason) == (DriveState.WRONG, True)
        assert "fsync = off" in inspect_directory(parse_location(url)).detail
        allowed = parse_location(f"{url}&allow_fsync_off=true")
        assert inspect_directory(allowed).content is DirectoryContent.EMPTY
    finally:
        bench.server.configure("fsync", "on")


@pytest.mark.parametrize(
    ("change", "output"),
    [
        ("UPDATE @.storectl_drive SET version = 99", "have version 99."),
        ("UPDATE @.storectl_drive SET index_version = 99", "start the storectl that wrote them"),
        ("DROP TABLE @.storectl_drive", "uses only an empty one"),
        ("DELETE FROM @.storectl_drive", "incomplete"),
    ],
)
def test_a_schema_with_other_content_is_refused(bench, change, output):
    bench.sql(change)
    found = inspect_directory(bench.url)
    assert (found.content, output in found.detail) == (DirectoryContent.REFUSED, True), found.detail
    with pytest.raises(ConfigError):
        PostgresKind().write_format(bench.url, bench.drive_id, b"")


def test_of_two_nodes_that_format_one_schema_the_second_fails(bench):
    with pytest.raises(ConfigError, match="another node"):
        PostgresKind().write_format(bench.url, DriveId(bytes(16)), b"")


@pytest.mark.parametrize(
    ("url", "output"),
    [
        ("postgresql://tester:hunter2@HOST/shop", "password authentication failed"),
        ("postgres://HOST/shop?user=tester&password=hunter2", "password authentication failed"),
        (f"postgresql://tester:{PASSWORD}@HOST/none", 'database "none" does not exist'),
        (f"postgresql://tester:{PASSWORD}@HOST/shop/Upper", "lowercase"),
        ("postgresql://tester:hunter2@127.0.0.1:1/shop", "does not answer"),
        ("postgresql://tester:hunter2{1}?#@HOST/shop", "password authentication failed"),
        ("postgresql://tester:hunter2%zz@HOST/shop", "%25"),
        ("postgresql://tester:hunter2%ff@HOST/shop", "%25"),
        ("postgresql://HOST/shop?password=a&hunter2", "an option"),
        ("postgresql://tester:a@hunter2@HOST/shop", "%40"),
        ("postgresql://tester:a/hunter2@HOST/shop", "%2F"),
        ("postgresql://tester:hunter2,a@HOST/shop", "%2C"),
        ("mysql://tester:hunter2@HOST/shop", "installed: postgres://, postgresql://"),
    ],
)
def test_a_url_that_does_not_work_is_explained_without_its_password(url, output):
    environment = {"STORECTL_NODE_DRIVES": url.replace("HOST", shared_postgres().address)}
    try:
        text = repr(inspect_directory(*expand_drives(load_config(None, environment, {}).drives)))
    except ConfigError as error:
        text = str(error)
    assert output in text
    assert "hunter2" not in text
    assert PASSWORD not in text


def test_the_settings_are_shown_without_the_password():
    environment = {"STORECTL_NODE_DRIVES": "postgresql://tester:hunter2@host/shop?password=hunter2"}
    shown = CliRunner().invoke(config_show, ["--json"], env=environment).output
    assert ("postgresql://host/shop" in shown, "hunter2" in shown) == (True, False)


def test_a_url_of_the_wrong_type_is_not_repeated(tmp_path):
    (tmp_path / "file").write_text('[node]\ndrives = "postgresql://tester:hunter2@host/shop"')
    with pytest.raises(ConfigError, match=r"a list of strings$"):
        load_config(tmp_path / "file", {}, {})
