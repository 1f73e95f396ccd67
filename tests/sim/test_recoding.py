"""Changes of the erasure code: every body gets the new one, and each safeguard is shown to be needed by a mutant."""

from contextlib import contextmanager, suppress
from functools import partial

import pytest
import trio

from cluster.admin.unreadable import find_unreadable
from cluster.base.errors import ClusterError, NotEmptyError, NotFoundError, UnavailableError
from cluster.drives.drive import DriveFullError
from cluster.engine.index.rows import Batch, unpack_bodies
from cluster.engine.rows.outdated_rows import OutdatedRows
from cluster.healing.anti_entropy import scan
from cluster.healing.rebalance import code_changes
from cluster.healing.recoding.recoder import Recoder
from cluster.healing.repair.damaged_body import find_written_off
from cluster.healing.repair.giving_up import GivingUp
from cluster.layout import votes
from cluster.layout.document import Layout
from cluster.layout.partitions import Code
from cluster.objects.model import BodySummary, PartChoice, Versioning
from cluster.objects.sharing.spaces import set_dedup
from cluster.register.keys import object_row
from cluster.topology.changes import code as code_steps, resize
from cluster.topology.changes.drive_list import set_drive_state
from s3.buckets.key_pages import KeyPages
from tests.sim import recoding
from tests.sim.quiet_moves import LARGE, QuietMoves, missed_by, moves, put_upload, refused, without
from tests.sim.seeds import find_violation, sweep_until_covered
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.objects.local_store import read_all
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import NODES
from tests.support.sim.content import Bytes, content, part_request, put_request
from tests.support.sim.mutants import edited, replaced
from tests.support.sim.run import simulate

pytestmark = [pytest.mark.sim, pytest.mark.slow]


class QuietRecoding(QuietMoves):
    grow_after_seconds = 0.5  # the system set grows first

    async def begin_change(self, k, m):
        """Adds the drives that the code needs, and begins the change."""
        for number in range(len(self.hosted), k + m):
            self.add_drive(NODES[number % len(NODES)])
        entries = []
        while len({*self.follow().entries, *(one.drive for one in entries)}) < len(self.hosted):
            await trio.sleep(0.2)  # until the node of a new drive has given it the layout
            await self.core.peers.refresh_drives()
            entries = (await self.core.rebalancer.take_inventory()).entries()
        await self.core.rebalancer.change_code(
            Code(k, m), await self.core.rebalancer.take_inventory()
        )

    async def until_step(self, step):
        await self.until(lambda: getattr(self.follow().code_change, "step", None) == step)

    async def until_resizing(self):
        await self.until(lambda: any(one.resize for one in self.follow().partitions))

    async def until_changed(self):
        await self.until_step(None)
        await self.until_moved()

    def drives_at(self, *numbers):
        (partition,) = self.follow().partitions
        by_id = {drive.drive_id: drive for drive in self.hosted}
        return [by_id[partition.positions[number].drive] for number in numbers]


changing = partial(moves, base=QuietRecoding)
no_copy = partial(refused, resize, "copied")


async def every_kind_of_body(rng, trace, *, old, new):
    async with changing(rng, trace, *old) as (world, plain):
        store = world.store
        bucket = await store.set_versioning(plain, Versioning.ENABLED)
        values = [(number, size) for number, size in enumerate([0, 100, 9000, 70_000] * 6)]
        # So many versions of a key fill spill registers.
        versions = [await store.put(bucket, b"key", put_request(one, rng)) for one in values]
        await put_upload(store, bucket, b"listed", 40 * 9000, 40)
        await put_upload(store, bucket, b"parts", 30_000)
        upload, choices = await store.create_upload(bucket, b"open", b""), []
        for number, data in enumerate((content(LARGE), b""), 1):
            part = await store.put_part(bucket, b"open", upload, number, part_request(data, rng))
            choices.append(PartChoice(number=number, etag=part.etag))
        await store.create_bucket("shared", "root", b"")
        await set_dedup(store.context, "shared", is_on=True)
        shared = await store.get_bucket("shared")
        for key in (b"one", b"two"):
            await store.put(shared, key, put_request((2, 2_000_000), rng))
        await store.put(bucket, b"long", put_request((3, 12_000_000), rng))
        reader = await (await store.get(bucket, b"long")).open(0, 12_000_000)
        downloaded = b"".join(await reader.next())

        await world.begin_change(*new)
        await world.until_changed()
        await trio.sleep(30)

        while (buffers := await reader.next()) is not None:
            downloaded += b"".join(buffers)
        await reader.aclose()
        assert downloaded == content((3, 12_000_000))
        summary = BodySummary(etag="upload", attributes=b"")
        await store.complete_upload(bucket, b"open", upload, choices, lambda *_: summary)
        assert {(p.k, p.m) for p in await (await store.get(bucket, b"open")).parts()} == {new}
        for before in versions:
            found = await store.get(bucket, b"key", before.version_id)
            after, parts = found.version, await found.parts()
            assert (after.etag, after.mtime_ms) == (before.etag, before.mtime_ms)
            assert {(part.k, part.m) for part in parts} <= {new}
        expected = {
            b"key": values[-1],
            b"listed": (1, 360_000),
            b"parts": (1, 30_000),
            b"open": LARGE,
        }
        for key, value in expected.items():
            assert await read_all(store, bucket, key) == content(value)
        assert await read_all(store, shared, b"two") == content((2, 2_000_000))
        await trio.sleep(30)
        assert world.oracle.codes() == {new}
        assert world.oracle.unreferenced() + world.oracle.differences() == []


@pytest.mark.long
@pytest.mark.parametrize(("old", "new"), [((1, 0), (2, 1)), ((4, 2), (2, 1))])
def test_every_kind_of_body_is_recoded_and_its_old_shards_go(old, new):
    simulate(partial(every_kind_of_body, old=old, new=new), seed=1)


async def write_beside_a_full_drive(rng, trace):
    async with changing(rng, trace, 4, 2) as (world, bucket):
        await trio.sleep(10)  # the drives have found that they hold nothing to recode
        world.hosted[2].faults.full = True
        version = await world.store.put(bucket, b"key", put_request(LARGE, rng))
        await trio.sleep(20)
        assert world.oracle.codes() == {(version.parts[0].k, version.parts[0].m)} != {(4, 2)}
        world.hosted[2].faults.full = False
        await world.until(lambda: world.oracle.codes() == {(4, 2)})
        assert await read_all(world.store, bucket, b"key") == content(LARGE)


@pytest.mark.long
def test_a_body_with_fewer_data_shards_is_recoded_when_the_cause_has_passed():
    simulate(write_beside_a_full_drive, seed=1)


async def body_that_cannot_be_read(rng, trace):
    async with changing(rng, trace, 1, 0) as (world, bucket):
        for key in (b"good", b"lost"):
            version = await world.store.put(bucket, key, put_request(LARGE, rng))
        (drive,) = world.hosted
        world.oracle.check_invariants = lambda: None  # it would report the loss
        del drive.disk.shards[version.parts[0].data_id, 0]
        await world.begin_change(2, 1)
        await world.until(lambda: sum(one.outdated_rows.stuck for one in world.hosted) == 1)
        await world.until(lambda: world.oracle.codes() == {(1, 0), (2, 1)})
        assert world.follow().code_change.step == "recoding"
        await world.store.delete(bucket, b"lost")
        await world.until_changed()


def test_an_unreadable_body_holds_up_only_the_end_of_a_change_until_it_is_deleted():
    simulate(body_that_cannot_be_read, seed=1)


async def rows_that_no_drive_can_supply(rng, trace):
    async with changing(rng, trace, 1, 0) as (world, bucket):
        store, (old,) = world.store, world.hosted
        for key, value in ((b"corrupt", LARGE), (b"good", LARGE), (b"inline", (1, 100))):
            await store.put(bucket, key, put_request(value, rng))
        await trio.sleep(5)
        world.oracle.check_invariants = lambda: None  # it would report the losses
        index, row = old.disk.index, partial(object_row, bucket.bucket_id)
        index.corrupt.add(row(b"corrupt"))
        bodies = unpack_bodies(index.rows[row(b"inline")].bodies)
        index.apply(Batch(drop_bodies=set(bodies.values())))
        old.drop_caches()

        await world.begin_move(old)
        await world.until_clean(old)
        await world.use([old])
        await world.begin_change(2, 1)
        await world.until_step("recoding")
        await world.until_step(None)
        assert [(one.k, one.m) for one in await (await store.get(bucket, b"good")).parts()] == [
            (2, 1)
        ]
        with pytest.raises(NotEmptyError):
            await store.delete_bucket(bucket)
        keys = await KeyPages(store, bucket, skips_corrupt=True).read()
        assert [key for key, _ in keys] == [b"good", b"inline"]
        for key in (b"corrupt", b"inline"):
            with pytest.raises(UnavailableError):
                await read_all(store, bucket, key)
        lost, _ = await find_unreadable(world.core, 10, with_shards=True)
        assert {one.key: one.options for one in lost} == {
            "corrupt": "--metadata",
            "inline": "--version-id null",
        }

        corrupt, inline = (GivingUp(store, bucket, key, ()) for key in (b"corrupt", b"inline"))
        await corrupt.delete_record(corrupt.key_ref)
        await inline.delete_version(None)
        assert [key for key, _ in await KeyPages(store, bucket).read()] == [b"good"]
        assert await find_unreadable(world.core, 10, with_shards=True) == ([], True)


@pytest.mark.long
def test_corrupt_rows_hold_up_nothing_and_can_be_given_up():
    simulate(rows_that_no_drive_can_supply, seed=1)


async def damage_beside_a_dead_drive(rng, trace):
    async with changing(rng, trace, 2, 1) as (world, bucket):
        for key in (b"good", b"bad"):
            version = await world.store.put(bucket, key, put_request(LARGE, rng))
        await trio.sleep(5)
        world.oracle.check_invariants = lambda: None  # it would report the loss
        damaged, dead = world.drives_at(0, 1)
        del damaged.disk.shards[version.parts[0].data_id, 0]
        dead.fail("it has died")
        dead.faults.reads_fail = True  # otherwise it would still serve its files

        async def set_state(state):
            change = partial(set_drive_state, drives=[dead.drive_id], state=state)
            await world.core.agreement.propose(world.core.registers, change)

        async def give_up():
            written_off = find_written_off(world.core.layout, ())
            await GivingUp(world.store, bucket, b"bad", written_off).delete_version(None)

        await set_state("failed")
        await world.use([world.add_drive(world.node_of(dead))])
        await trio.sleep(60)
        (lost,), _ = await find_unreadable(world.core, 10, with_shards=True)
        assert (lost.key, lost.holds_up) == ("bad", ["move"])
        with pytest.raises(UnavailableError, match="does not answer"):
            await give_up()
        await set_state("retiring")
        await world.until_left(dead)
        await give_up()


@pytest.mark.long
def test_a_dead_drive_that_could_save_an_object_is_awaited_until_it_is_retired():
    simulate(damage_beside_a_dead_drive, seed=1)


async def upload_that_outlasts_the_change(rng, trace):
    async with changing(rng, trace, 1, 0) as (world, bucket):

        class Slow(Bytes):
            async def readinto(self, buffer):
                if self.at == len(self.data):
                    await world.until(lambda: world.follow().m and not world.follow().code_change)
                return await super().readinto(buffer)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(world.begin_change, 2, 1)
            request = put_request(LARGE, rng, source=Slow(content(LARGE), rng))
            (part,) = (await world.store.put(bucket, b"key", request)).parts
        assert (part.k, part.m) == (2, 1)
        assert await read_all(world.store, bucket, b"key") == content(LARGE)
        await world.until(lambda: not world.oracle.unreferenced())


@pytest.mark.long
def test_an_upload_that_outlasts_a_change_is_acknowledged_with_the_new_code():
    simulate(upload_that_outlasts_the_change, seed=1)


async def shard_that_does_not_fit(rng, trace):
    async with changing(rng, trace, 1, 0) as (world, bucket):
        await world.store.put(bucket, b"key", put_request(LARGE, rng))

        def with_little_space(usual):
            def open_stage(self, *arguments, **options):
                if self.drive_id == world.hosted[0].drive_id:
                    raise DriveFullError("the object does not fit")
                return usual(self, *arguments, **options)

            return open_stage

        with replaced(MemoryDrive, "open_stage", with_little_space):
            await world.begin_change(2, 1)
            await world.until(lambda: sum(one.outdated_rows.stuck for one in world.hosted) == 1)
            await trio.sleep(10)
            assert not any(drive.disk.shards for drive in world.hosted[1:])
        await world.until_changed()


@pytest.mark.long
def test_a_body_whose_new_shard_does_not_fit_is_reported_and_leaves_no_copies():
    simulate(shard_that_does_not_fit, seed=1)


# -- the safeguards


@contextmanager
def hanging(drives):
    for drive in drives:
        drive.faults.hung = True
    try:
        yield
    finally:
        for drive in drives:
            drive.faults.hung = False


def without_anti_entropy():
    async def find_nothing(*_):
        return scan.ScannedPage()

    return replaced(scan, "compare_rows", lambda _: find_nothing)


async def try_to_write(world, bucket, missed):
    """Returns whether a write that the drives `missed` do not receive is acknowledged."""
    is_written = False
    with missed_by(*missed):
        with suppress(ClusterError), trio.move_on_after(5):
            await world.store.put(bucket, b"key", put_request((1, 1), world.rng))
            is_written = True
        await trio.sleep(5)  # until the coordinator has sent its hints
    return is_written


async def require_found(world, bucket, silent):
    with hanging(silent):
        try:
            await world.store.get(bucket, b"key")
        except NotFoundError as error:
            raise ViolationError("an acknowledged write is lost") from error


async def write_that_the_new_drives_miss(rng, trace):
    """They have copied the rows by then, and form a quorum of the wider partition by themselves."""
    async with changing(rng, trace, 1, 0) as (world, bucket):
        with without_anti_entropy():
            with replaced(code_changes, "plan_resize_steps", lambda _: lambda *_: None):
                await world.begin_change(2, 1)
                await world.until(lambda: sum(one.has_copied for one in world.positions) == 2)
                is_written = await try_to_write(world, bucket, world.drives_at(1, 2))
            await world.until_step("recoding")
            if is_written:
                await require_found(world, bucket, world.drives_at(0))


async def write_that_most_old_drives_miss(rng, trace):
    """Reads still ask any three of the six, while two of the first three are a majority of the narrower partition."""
    async with changing(rng, trace, 4, 2) as (world, bucket):
        with no_copy(), without_anti_entropy():
            await world.begin_change(2, 1)
            await world.until_resizing()
            if await try_to_write(world, bucket, world.drives_at(2, 3, 4, 5)):
                await require_found(world, bucket, world.drives_at(0, 1))
        await world.until_changed()


async def write_that_the_remaining_drives_have_missed(rng, trace):
    """It was chosen by four drives, of which only one remains."""
    async with changing(rng, trace, 4, 2) as (world, bucket):
        first, *others = world.drives_at(0, 1, 2)
        with without_anti_entropy():
            assert await try_to_write(world, bucket, others)
            await world.begin_change(2, 1)
            await world.until_step(None)
            await require_found(world, bucket, [first])


async def slow_recoding(rng, trace):
    async with changing(rng, trace, 4, 2) as (world, bucket):
        await world.store.put(bucket, b"key", put_request(LARGE, rng))
        with without(Recoder, "_recode_rows"):
            await world.begin_change(2, 1)
            with trio.move_on_after(20):
                await world.until_step(None)
        await world.until_changed()
        assert await read_all(world.store, bucket, b"key") == content(LARGE)


@pytest.mark.long
def test_a_change_ends_soon_after_the_last_outdated_body_has_gone_although_scans_are_slow():
    scan_seconds = 10

    def slowly(begin_census):
        async def begin(rows):
            await trio.sleep(0 if rows.is_recoded else scan_seconds)
            return await begin_census(rows)

        return begin

    async def main(rng, trace):
        async with changing(rng, trace, 2, 1) as (world, bucket):
            await world.store.put(bucket, b"key", put_request(LARGE, rng))
            with without(Recoder, "_recode_rows"), replaced(OutdatedRows, "begin_census", slowly):
                await world.begin_change(1, 1)
                await world.until_step("recoding")
                await trio.sleep(4 * scan_seconds)  # all nodes have backed off by now
                await world.store.put(bucket, b"key", put_request(LARGE, rng))
                with trio.fail_after(3 * scan_seconds):
                    await world.until_step(None)

    simulate(main, seed=1)


async def upload_that_outlasts_the_recoding(rng, trace):
    """It has the old code, and ends after the last reports of the drives, but before a partition becomes narrower."""
    async with changing(rng, trace, 4, 2) as (world, bucket):

        class Slow(Bytes):
            async def readinto(self, buffer):
                if self.at == len(self.data):
                    await world.until_step("narrowing")
                return await super().readinto(buffer)

        async def upload():
            request = put_request(LARGE, rng, source=Slow(content(LARGE), rng))
            with suppress(UnavailableError):
                await world.store.put(bucket, b"key", request)

        with (
            replaced(code_changes, "plan_narrowing", lambda _: lambda *_: None),
            without(Recoder, "_recode_rows"),
        ):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(upload)
                await trio.sleep(0.1)
                await world.begin_change(2, 1)
        with without(Recoder, "_recode_rows"):
            await world.until_step(None)


def accepting_with(group):
    both = "all_vote(resize.old).accept + all_vote(resize.new).accept"
    return edited(votes.voters_of, both, f"all_vote(resize.{group}).accept")


# Each entry has a scenario, a mutant, and text from the expected violation.
MUTANTS = {
    "a write during a resize needs only the old drives": (
        write_that_the_new_drives_miss, partial(accepting_with, "old"), "lost",
    ),
    "a write during a resize needs only the new drives": (
        write_that_most_old_drives_miss, partial(accepting_with, "new"), "lost",
    ),
    "the drives that remain in a narrower partition do not copy": (
        write_that_the_remaining_drives_have_missed,
        lambda: edited(resize.list_receivers, "resize.old if resize.old < resize.new else 0", "resize.old"),
        "lost",
    ),
    "partitions become narrower before all bodies are recoded": (
        slow_recoding,
        lambda: edited(code_steps.follow_reports, "is_recoded.get(drive) for", "True for"),
        "I33",
    ),
    "drives accept a wide body after their last report": (
        upload_that_outlasts_the_recoding,
        lambda: edited(Layout.admits, '{"widening", "recoding"}', '{"widening", "recoding", "narrowing"}'),
        "I33",
    ),
}  # fmt: skip


@pytest.mark.long
@pytest.mark.parametrize("name", MUTANTS)
def test_the_scenario_is_safe(name):
    simulate(MUTANTS[name][0], seed=1)


@pytest.mark.long
@pytest.mark.parametrize("name", MUTANTS)
def test_the_mutant_is_caught(name):
    scenario, mutant, words = MUTANTS[name]
    with mutant():
        find_violation(scenario, [1], words)


@pytest.mark.long
def test_the_seeds_show_every_step_and_a_reversal():
    wanted = {"wider", "narrower", "verifying", "narrowing", "reverse", "kill"}
    sweep_until_covered(
        recoding.scenario, range(80), wanted, lambda world: world.changes, "recoding"
    )


def test_the_mutants_still_apply_to_the_code():
    for _, mutant, _ in MUTANTS.values():
        with mutant():
            pass


async def download_of_a_recoded_object(rng, trace, *, newer_versions):
    value = (1, 12_000_000)
    async with changing(rng, trace, 2, 1) as (world, created):
        store = world.store
        bucket = await store.set_versioning(created, Versioning.ENABLED)
        (part,) = (await store.put(bucket, b"key", put_request(value, rng))).parts
        reader = await (await store.get(bucket, b"key")).open(0, part.size)
        data = b"".join(await reader.next())
        for _ in range(newer_versions):
            await store.put(bucket, b"key", put_request((2, 1), rng))
        await world.begin_change(1, 1)
        await world.until_step("recoding")
        await world.until_step(None)
        await trio.sleep(30)
        stored = {data_id for drive in world.hosted for data_id, _ in drive.disk.index.shards}
        assert part.data_id not in stored
        while (buffers := await reader.next()) is not None:
            data += b"".join(buffers)
        await reader.aclose()
        assert data == content(value)


# Behind 17 newer ones, the version moves to a spill register.
@pytest.mark.long
@pytest.mark.parametrize("newer_versions", [0, 17])
def test_a_download_goes_on_when_its_object_has_been_recoded(newer_versions):
    simulate(partial(download_of_a_recoded_object, newer_versions=newer_versions), seed=1)
