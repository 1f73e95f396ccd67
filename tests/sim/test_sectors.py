"""A drive that has lost a leaf of its index, in each situation where a missing safeguard would show (I36)."""

from contextlib import asynccontextmanager, suppress
from functools import partial

import pytest
import trio

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.errors import NotFoundError, UnavailableError
from cluster.engine.index import group_read
from cluster.engine.index.losses import Losses
from cluster.engine.rows import comparison, known_gaps, listing_pages
from cluster.engine.rows.lost_rows import LostRows
from cluster.healing.anti_entropy import lost_ranges
from cluster.healing.row_repair import Copier
from cluster.healing.settings import HealingSettings, healing_ref
from cluster.layout.partitions import SYSTEM, KeySpace
from cluster.metadata.scan import Scanner, Span
from cluster.objects.buckets.records import record_ref
from cluster.register.anti_entropy import Install, Purge, RowAt
from cluster.register.eras import ANY_EPOCH
from cluster.register.keys import end_of, object_row
from cluster.register.messages import Accept, Accepted, Done, Prepare, Promise, Query, Skip, Value
from cluster.register.records import EMPTY, ChangeKind, KeyState, PendingChange, decode_state
from tests.sim.sectors import abstains
from tests.sim.seeds import find_violation
from tests.support.objects.local_store import read_all
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import NODES
from tests.support.sim.content import content, put_request
from tests.support.sim.mutants import edited
from tests.support.sim.quiet import quiet_world
from tests.support.sim.run import simulate

pytestmark = pytest.mark.sim


class Script:
    """Six drives with the keys "a" and "z". A script is about `row`, which lies between them."""

    def __init__(self, world, bucket):
        self.world, self.bucket, self.drives = world, bucket, world.drives
        core = world.processes[NODES[0]].core
        self.store, self.registers = core.store, core.registers
        self.row = self.row_of(b"key")
        self.ask = Copier(self.registers, KeySpace.OBJECTS, HealingSettings()).ask

    def row_of(self, key):
        return object_row(self.bucket.bucket_id, key)

    def about(self, kind, **fields):
        epoch = self.registers.layout().epoch
        return kind(
            row=self.row, epoch=epoch, bucket_epoch=ANY_EPOCH, key_space=KeySpace.OBJECTS, **fields
        )

    def accept(self, ballot, state=EMPTY):
        return self.about(Accept, ballot=ballot, base=BALLOT_ZERO, state=state, bodies={})

    async def put(self, key, value=(1, 10)):
        await self.store.put(self.bucket, key, put_request(value, self.world.rng))

    def hang(self, *positions):
        for position, drive in enumerate(self.drives):
            drive.faults.hung = position in positions

    async def lose(self, drive, row):
        await drive.collect()  # writes the chosen flags, without which a row stays in the cache
        await trio.sleep(0.01)
        drive.disk.index.lose([row])
        drive.drop_caches()

    async def heal(self):
        self.hang()
        with trio.fail_after(30):
            while any(map(abstains, self.drives)):  # noqa: ASYNC110 - a simulator may poll
                await trio.sleep(0.5)

    async def refill(self, drive):
        """Ends the lost range at once, so that no row has been repaired yet."""
        (lost,) = drive.disk.index.losses.ranges
        await lost_ranges.refill_page(self.registers, HealingSettings(), drive.lost_rows, lost)

    async def list_rows(self):
        start = self.row_of(b"")
        span = Span(start=start, stop=end_of(start), bucket_epoch=ANY_EPOCH)
        return [one.row for one in (await Scanner(self.registers).scan(span, 100))[0]]

    async def expect_row(self):
        """The store may be unavailable, but it must not deny the row."""
        with suppress(UnavailableError), trio.move_on_after(2):
            await self.registers.read(healing_ref(self.row_of(b"b")))  # looks up the gap around it
        with suppress(UnavailableError), trio.move_on_after(2):
            if (await self.registers.read(healing_ref(self.row))).state.live is None:
                raise ViolationError("I36: a read denies the row")
        with suppress(UnavailableError), trio.move_on_after(2):
            if self.row not in await self.list_rows():
                raise ViolationError("I36: a listing denies the row")


@asynccontextmanager
async def script(rng, trace):
    async with quiet_world(rng, trace, delay=0.001, commit=0.001) as (world, bucket):
        one = Script(world, bucket)
        await one.put(b"a")
        await one.put(b"z")
        await trio.sleep(1)
        yield one


async def every_drive_loses_a_leaf(rng, trace):
    async with script(rng, trace) as s:
        objects = {b"k%02d" % number: (number, (10, 70_000)[number % 2]) for number in range(18)}
        for key, value in objects.items():
            await s.put(key, value)
        await trio.sleep(1)
        listed, shards = await s.list_rows(), [dict(one.disk.shards) for one in s.drives]
        for drive, key in zip(s.drives, list(objects)[::3], strict=True):
            await s.lose(drive, s.row_of(key))
        assert await s.list_rows() == listed
        for key, value in objects.items():
            assert await read_all(s.store, s.bucket, key) == content(value)
            await s.put(key + b"-new")
        assert all(map(abstains, s.drives))
        await s.heal()
        await trio.sleep(10)
        assert not s.world.oracle.differences()
        for drive, before in zip(s.drives, shards, strict=True):
            assert all(drive.disk.shards[key] is shard for key, shard in before.items())


async def only_witnesses_lose_the_row(rng, trace, losers=1):
    """The drives that answer have either missed the write or lost it."""
    async with script(rng, trace) as s:
        s.hang(4, 5)
        await s.put(b"key")
        await trio.sleep(3)
        s.hang(*range(losers, 6))
        for drive in s.drives[:losers]:
            await s.lose(drive, s.row)
        s.hang(*range(losers, 4))
        for _ in range(8):
            await s.expect_row()
            await trio.sleep(2)
        await s.heal()
        await s.expect_row()


two_witnesses_lose_the_row = partial(only_witnesses_lose_the_row, losers=2)


async def gap_beside_a_lost_range(rng, trace):
    """A key outside of the range is absent, and its neighbours in the index enclose the range."""
    async with script(rng, trace) as s:
        drive, lost = s.drives[0], s.row
        await s.put(b"key")
        await trio.sleep(1)
        s.hang(1, 2, 3, 4, 5)
        await s.lose(drive, lost)
        index = drive.disk.index
        index.losses = index.losses.after_refill({1: s.row_of(b"c")})
        for number in range(8):  # lookups of gaps back off
            s.row = s.row_of(b"b%d" % number)
            assert isinstance(await s.ask(drive, s.about(Query)), Value)
            await trio.sleep(0.01)
        s.row = lost
        if isinstance(await s.ask(drive, s.about(Query)), Value):
            raise ViolationError("I36: the drive denies the row")


async def accepts_arrive_after_the_refill(rng, trace):
    """A proposer has counted the vote that the drive then loses. No other drive knows of the key yet."""
    async with script(rng, trace) as s:
        accept = s.accept(s.registers.clock.tick())
        assert isinstance(await s.ask(s.drives[0], accept), Accepted)
        await s.lose(s.drives[0], s.row)
        await s.heal()
        votes = 1 + sum([isinstance(await s.ask(one, accept), Accepted) for one in s.drives[1:4]])
        if votes == 4 and s.row not in s.drives[0].disk.index.rows:
            raise ViolationError("I36: a state was chosen that only three drives have")


async def promise_before_the_loss(rng, trace):
    """A promise is kept during the loss and after it, also by a drive that has been restarted."""
    async with script(rng, trace) as s:
        drive, (first, low, high) = s.drives[0], (s.registers.clock.tick() for _ in range(3))
        assert isinstance(await s.ask(drive, s.accept(first)), Accepted)
        assert isinstance(await s.ask(drive, s.about(Prepare, ballot=high)), Promise)
        await s.lose(drive, s.row)
        assert not isinstance(await s.ask(drive, s.accept(low)), Accepted)
        drive.crash()
        later = s.about(Prepare, ballot=Ballot(high.hlc + 5000, 0, 0))
        if isinstance(await s.ask(drive, later), Promise):
            raise ViolationError("I36: the drive promises without knowing what it has accepted")
        await s.heal()
        assert not isinstance(await s.ask(drive, s.accept(low)), Accepted)


async def row_survives_only_in_the_cache(rng, trace):
    async with script(rng, trace) as s:
        await s.put(b"key")
        await trio.sleep(1)
        s.drives[0].disk.index.lose([s.row])
        await s.heal()
        if s.row not in s.drives[0].disk.index.rows:
            raise ViolationError("I36: the range has ended without the row")


async def forgotten_row_is_still_cached(rng, trace):
    """No cleanup would ever find such a row, since they all scan the index (I31)."""
    async with script(rng, trace) as s:
        drive = s.drives[0]
        assert isinstance(await s.ask(drive, s.accept(s.registers.clock.tick())), Accepted)
        drive.disk.index.lose([s.row])
        await s.refill(drive)
        if (await s.ask(drive, s.about(Query))).register.ballot != BALLOT_ZERO:
            raise ViolationError("I36: the drive shows a state that its index lacks")


async def row_with_a_change_is_lost(rng, trace):
    """The drive may be the only one in a read quorum that had the change (I23, I24)."""
    async with script(rng, trace) as s:
        drive, ballot = s.drives[0], s.registers.clock.tick()
        change = PendingChange(
            sequencer=ballot, time_ms=0, kind=ChangeKind.CREATED, cause="", bucket="sim", version_id=None,
            delete_marker=False, size=0, etag="", details=b"", recipients=(("subscriber", ""),),
        )  # fmt: skip
        for one in s.drives[:4]:
            await s.ask(one, s.accept(ballot, KeyState(changes=(change,))))
        await s.lose(drive, s.row)
        await s.refill(drive)
        if not drive.disk.index.scan_past(s.row, None, 1, Skip.NO_CHANGES)[0]:
            raise ViolationError("I36: the outbox denies the row")


async def last_system_row_is_lost(rng, trace):
    """The range reaches from the system registers, which have their own voters, to the first object."""
    async with script(rng, trace) as s:
        drive = next(one for one in s.drives if SYSTEM in one.lost_rows.holdings.held)
        rows = sorted(drive.disk.index.rows)[:-1]
        assert {record_ref(s.registers, "sim").row, s.row_of(b"a")} <= set(rows)
        drive.disk.index.lose(rows)
        drive.crash()
        assert (await s.registers.read(record_ref(s.registers, "sim"))).state.live
        while drive.disk.index.losses.ranges:  # noqa: ASYNC110 - anti-entropy would soon hide a mistake
            await trio.sleep(0.001)
        if not drive.disk.index.rows.keys() >= set(rows):
            raise ViolationError("I36: the range has ended without a row")


async def tombstone_is_purged_meanwhile(rng, trace):
    """The others purge a tombstone that the drive has lost. Then old messages about the key reach it (I9)."""
    async with script(rng, trace) as s:
        drive, epoch = s.drives[0], s.registers.layout().epoch
        await s.put(b"key", (1, 70_000))
        await trio.sleep(1)
        head = drive.disk.index.rows[s.row]
        install = Install(
            row=s.row, ballot=head.ballot, epoch=epoch, version=drive.watermark.durable,
            state=decode_state(head.state), chosen=True, key_space=KeySpace.OBJECTS,
        )  # fmt: skip
        await s.store.delete(s.bucket, b"key")
        await trio.sleep(1)
        purge = Purge(rows=[RowAt(s.row, drive.disk.index.rows[s.row].ballot)], epoch=epoch)
        for other in s.drives[1:]:
            assert isinstance(await s.ask(other, purge), Done)
        await s.lose(drive, s.row)
        await s.heal()
        await s.ask(drive, install)
        if s.row in drive.disk.index.rows:
            raise ViolationError("I36: a deleted key has come back")
        if drive.disk.index.control().gc_floor < s.drives[1].disk.index.control().gc_floor:
            raise ViolationError("I36: the drive has neither the tombstone nor its floor")
        with pytest.raises(NotFoundError):
            await s.store.get(s.bucket, b"key")


_ABSENT = group_read.read_heads, "and row in losses", "and False"
_FORGET = comparison.RowComparison.note_forgotten
MUTANTS = {
    "a lost row is absent": (only_witnesses_lose_the_row, *_ABSENT),
    "a lost row is promised": (promise_before_the_loss, *_ABSENT),
    "a listing passes over a range": (only_witnesses_lose_the_row, listing_pages._cut_at_loss,
                                      "if lost is None", "if True"),
    "a source passes over a range": (two_witnesses_lose_the_row, comparison._read_page_before_loss,
                                     "if lost is None", "if True"),
    "one source too few": (only_witnesses_lose_the_row, lost_ranges.refill_page, "read.needed", "read.needed - 1"),
    "a gap includes a range": (gap_beside_a_lost_range, known_gaps._find_neighbours, "else None", "else gap"),
    "the sources keep their floors": (accepts_arrive_after_the_refill, lost_ranges._read_pages, "lost.ceiling_ms", "1"),
    "the cache is trusted": (row_survives_only_in_the_cache, LostRows.name, "self._rows.write_again(key, row)", "pass"),
    "the cache outlasts the range": (forgotten_row_is_still_cached, LostRows.name, "self._rows.drop_caches()", "pass"),
    "the outbox lacks a lost row": (row_with_a_change_is_lost, LostRows.name, "key in with_changes", "False"),
    "one range for all kinds of rows": (last_system_row_is_lost, Losses.with_range,
                                        "(of_system, of_objects)",
                                        "[(start, stop)]"),
    "system rows are not refilled": (last_system_row_is_lost, lost_ranges.refill_page,
                                     "if partitions:",
                                     "if partitions and key_space is KeySpace.OBJECTS:"),
    "old copies are installed": (tombstone_is_purged_meanwhile, _FORGET, "self._commits.seq", "0"),
    "the floor of a purge is missed": (tombstone_is_purged_meanwhile, _FORGET,
                                       "self._acceptor.raise_floor(floor)", "False"),
}  # fmt: skip
SCRIPTS = [every_drive_loses_a_leaf, *dict.fromkeys(one for one, *_ in MUTANTS.values())]


@pytest.mark.parametrize("scenario", SCRIPTS)
def test_no_lost_row_is_denied_and_the_drive_heals(scenario):
    simulate(scenario, seed=1)


@pytest.mark.long
@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name):
    scenario, *edit = MUTANTS[name]
    with edited(*edit):
        find_violation(scenario, [1], "I36")
