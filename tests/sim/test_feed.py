"""The change feed in the simulator: random runs, and for each safeguard one scenario that fails without it."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from cluster.base.errors import ClusterError
from cluster.feed import backlog, collector, outboxes
from cluster.feed.collector import ChangeCollector
from cluster.feed.delivery import QueueDelivery
from cluster.feed.model import SubscriberUnavailableError
from cluster.feed.outboxes import ChosenChanges
from cluster.feed.queues import ChangeQueue
from cluster.healing.rebalance.rebalancer import Rebalancer
from cluster.layout.partitions import DriveRef
from cluster.objects.buckets.catalog import Buckets
from cluster.objects.buckets.deletion import Deletions
from cluster.objects.model import Resubscribe
from cluster.register import proposer
from cluster.register.acceptor import Acceptor
from cluster.register.keys import AFTER_SYSTEM, is_segment, object_row
from cluster.register.messages import Accept, Failed, Scan
from cluster.register.records import decode_state
from cluster.topology.changes.positions import PositionRef, begin_replacement
from tests.sim.feed import PREFIX, STEADY, SUBSCRIBE, UNRELIABLE, WithFeed
from tests.sim.quiet_changes import QuietChanges
from tests.sim.seeds import find_violation
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import NODES
from tests.support.sim.content import Bytes
from tests.support.sim.mutants import edited, replaced
from tests.support.sim.quiet import quiet_world
from tests.support.sim.run import simulate

pytestmark = pytest.mark.sim
LEADER, SECOND, THIRD = NODES


class QuietFeed(WithFeed, QuietChanges):
    """A world with a change feed, and with no faults but those that the test injects."""


@asynccontextmanager
async def subscribed(rng, trace):
    """Yields a quiet world, its clients, the store of a node that does not lead, and a bucket.

    Checks the feed in the end.
    """
    async with quiet_world(rng, trace, delay=0.001, commit=0.001, make_world=QuietFeed) as (
        world,
        _,
    ):
        clients, store = world.clients, world.processes[SECOND].store
        clients.is_unreliable, clients.client_profile.timeouts = False, (60,)
        await clients.set_up(store)
        yield world, clients, store, clients.buckets["plain"]
        await world.check(store)


async def _do_nothing(*_):
    await trio.lowlevel.checkpoint()


def stalled_collectors():
    return replaced(ChangeCollector, "_queue", lambda _: _do_nothing)


async def rows_are_corrupt(rng, trace):
    async with subscribed(rng, trace) as (world, clients, store, bucket):

        def corrupt(rows, drives):
            for drive in drives:
                drive.disk.index.corrupt.update(rows)
                drive.drop_caches()

        with replaced(QueueDelivery, "add_segment", lambda _: lambda *_, **__: None):
            await clients.put(store, bucket, b"queued")
            await trio.sleep(2)
        segments = {row for one in world.hosted for row in one.disk.index.rows if is_segment(row)}
        corrupt(segments, world.hosted)
        with stalled_collectors():
            for key in (b"bad", b"good"):
                await clients.put(store, bucket, key)
            await trio.sleep(2)
            corrupt([object_row(bucket.bucket_id, b"bad")], world.hosted[1:])
        with trio.fail_after(120):
            while clients.deliveries < 2:  # noqa: ASYNC110 - a simulator may poll
                await trio.sleep(1)
        await trio.sleep(2)
        queue = ChangeQueue(store.context.registers, STEADY)
        assert await queue.read(queue.start) == ([], None)
        for drive in world.hosted:
            drive.disk.index.corrupt.clear()
            drive.drop_caches()


def test_a_corrupt_record_or_segment_holds_up_no_other_change():
    simulate(rows_are_corrupt, seed=1)


async def an_idle_store(rng, trace):
    async with subscribed(rng, trace) as (_, clients, store, bucket):
        await trio.sleep(3)
        await clients.put(store, bucket, b"key")
        await trio.sleep(0.1)
        assert clients.deliveries == 2
        await trio.sleep(3)
        requests = []

        def counted(submit):
            return lambda drive, request, reply: (
                requests.append(request),
                submit(drive, request, reply),
            )

        with replaced(MemoryDrive, "submit", counted):
            await trio.sleep(5)
        assert not [one for one in requests if isinstance(one, Scan) and one.start >= AFTER_SYSTEM]
        assert clients.deliveries == 2


def test_a_change_is_delivered_once_and_at_once_and_then_nothing_polls():
    simulate(an_idle_store, seed=1)


async def a_hot_key_while_a_subscriber_is_down(rng, trace):
    async with subscribed(rng, trace) as (world, clients, store, bucket):
        deliver, longest = clients.deliver, 0

        async def refuse_unreliable(subscriber, changes):
            if subscriber == UNRELIABLE:
                raise SubscriberUnavailableError
            return await deliver(subscriber, changes)

        clients.deliver = refuse_unreliable
        await world.crash(LEADER, 0.1)  # it now serves with that function
        await trio.sleep(3)
        for _ in range(60):
            await clients.put(store, bucket, b"hot")
            heads = world.drives[1].disk.index.rows.values()
            longest = max(longest, *(len(decode_state(head.state).changes) for head in heads))
        await trio.sleep(1)
        world.calendar.advance_wall_clock(24)
        assert longest < 32
        assert len(clients.done_at[STEADY]) == clients.deliveries == 60
        assert not world.outbox_rows()
        pending = await world.processes[THIRD].core.feed.backlog(PREFIX)
        assert {name: one.changes for name, one in pending.subscribers.items()} == {UNRELIABLE: 60}
        assert pending.high_water_ms(UNRELIABLE) == min(c.time_ms for c in clients.changes.values())
        assert pending.high_water_ms(STEADY) == pending.as_of_ms
        clients.deliver = deliver
        await world.crash(LEADER, 0.1)


def test_a_subscriber_that_is_down_delays_nobody_and_loses_nothing():
    simulate(a_hot_key_while_a_subscriber_is_down, seed=1)


async def the_leader_dies(rng, trace):
    async with subscribed(rng, trace) as (world, clients, store, bucket):
        world.processes[LEADER].die()
        await clients.put(store, bucket, b"key")
        await trio.sleep(6)
        if clients.deliveries != 2:
            raise ViolationError("I23: nobody has taken over")
        world.start(LEADER)
        await trio.sleep(10)
        assert clients.deliveries == 2  # the drives that missed it all bring no duplicate


async def all_drives_are_replaced(rng, trace):
    """Replaces one drive after another, while the change is still in its record."""
    async with subscribed(rng, trace) as (world, clients, store, bucket):
        # The rebalancer would take a replaced drive for a new one, since nobody marks it as failed.
        with stalled_collectors(), replaced(Rebalancer, "_step", lambda _: _do_nothing):
            await clients.put(store, bucket, b"key")
            for position, old in enumerate(list(world.drives)):
                place, node = PositionRef(0, position), world.node_of(old)
                new = DriveRef(world.add_drive(node, place).drive_id, node)
                await world.propose(partial(begin_replacement, target=place, new=new))
                world.discard(old)
                await world.until_whole()
        assert not clients.deliveries


@pytest.mark.long
def test_a_change_outlives_all_drives_that_accepted_it():
    simulate(all_drives_are_replaced, seed=1)


async def the_leader_misses_a_segment(rng, trace):
    async with subscribed(rng, trace) as (_, clients, store, bucket):
        await clients.put(store, bucket, b"first")
        await trio.sleep(3)
        with replaced(QueueDelivery, "add_segment", lambda _: lambda *_, **__: None):
            await clients.put(store, bucket, b"second")
            await trio.sleep(3)
        assert clients.deliveries == 2


@pytest.mark.long
def test_a_segment_that_the_leader_has_missed_is_found_later():
    simulate(the_leader_misses_a_segment, seed=1)


async def only_the_leader_accepts(rng, trace):
    """The write is on the leader's drive alone, and is superseded before anybody reads it there."""
    async with subscribed(rng, trace) as (world, clients, store, bucket):

        def one_acceptor(submit):
            def filtered(drive, request, reply):
                if not isinstance(request, Accept) or not request.row.endswith(b"key"):
                    submit(drive, request, reply)
                    return
                if drive.drive_id == world.drives[0].drive_id:
                    submit(drive, request, reply)
                else:
                    reply(Failed("lost"))

            return filtered

        with replaced(MemoryDrive, "submit", one_acceptor):
            await clients.put(store, bucket, b"key")
            await trio.sleep(6)
        for other in (SECOND, THIRD):
            world.network.partition(LEADER, other)
        await trio.sleep(4)
        await clients.delete(store, bucket, b"key")
        await store.context.registers.confirm(store.context.key_ref(bucket, b"key"), rewrite=True)
        world.network.heal()


def _trusts_one_copy(_):
    async def read_changes(registers, rows):
        await trio.lowlevel.checkpoint()
        heads = registers.members_of(0).drives[0].disk.index.rows
        return {
            row: ChosenChanges(heads[row].ballot, decode_state(heads[row].state).changes)
            for row in rows
        }

    return read_changes


async def a_key_is_written_twice(rng, trace):
    async with subscribed(rng, trace) as (_, clients, store, bucket):
        with stalled_collectors():
            for _ in range(2):
                await clients.put(store, bucket, b"key")


async def a_tombstone_grows_old(rng, trace):
    async with subscribed(rng, trace) as (world, clients, store, bucket):
        with stalled_collectors():
            await clients.put(store, bucket, b"key")
            await clients.delete(store, bucket, b"key")
            world.calendar.advance_wall_clock(1)
            await trio.sleep(25)


async def a_bucket_is_deleted_at_once(rng, trace):
    async with subscribed(rng, trace) as (_, clients, store, _):
        with stalled_collectors():
            await clients.use_and_delete(store, "temporary")
            await trio.sleep(1)


async def the_queue_cannot_be_written(rng, trace):
    async with subscribed(rng, trace) as (_, clients, store, bucket):

        async def fail(*_):
            await trio.lowlevel.checkpoint()
            raise ClusterError("no quorum")

        with replaced(ChangeQueue, "append", lambda _: fail):
            await clients.put(store, bucket, b"key")
            await trio.sleep(1)


async def an_upload_outlasts_the_subscription(rng, trace):
    async with subscribed(rng, trace) as (world, clients, store, bucket):
        before = await store.change_bucket(bucket, bytes, Resubscribe(PREFIX, ()))

        class Slow(Bytes):
            async def readinto(self, buffer):
                if not self.at:
                    await world.processes[THIRD].store.change_bucket(before, bytes, SUBSCRIBE)
                return await super().readinto(buffer)

        await clients.put(store, before, b"key", source=Slow(b"x", rng))
        assert [write.outcome for write in clients.writes.values()] == ["changed"]


async def a_mark_is_read_before_the_collection(rng, trace):
    async with subscribed(rng, trace) as (world, clients, store, bucket):
        with stalled_collectors():
            await clients.put(store, bucket, b"key")
            await trio.sleep(5)  # longer than the clocks differ
            await clients.note_mark(world.processes[THIRD].core.feed)


MUTANTS = {
    "nobody searches the outboxes": (
        the_leader_dies, "I23",
        lambda: replaced(ChangeCollector, "search", lambda _: lambda *_: None),
    ),
    "an accepted change counts as chosen": (
        only_the_leader_accepts, "I22",
        lambda: replaced(collector, "read_changes", _trusts_one_copy),
    ),
    "a write forgets earlier changes": (
        a_key_is_written_twice, "I23",
        lambda: edited(proposer.add_change, "(*base.changes, change)", "(change,)"),
    ),
    "a tombstone with changes is purged": (
        a_tombstone_grows_old, "I23",
        lambda: edited(Acceptor.purge, "or held.state.changes", ""),
    ),
    "a bucket is deleted with its changes": (
        a_bucket_is_deleted_at_once, "I23",
        lambda: edited(Deletions._flush_changes, "record.subscriptions is not None", "False"),
    ),
    "changes are dropped before they are queued": (
        the_queue_cannot_be_written, "reproduce",
        lambda: edited(
            outboxes.queue_changes,
            "await run_for_each(list(queues), append, _AT_ONCE)",
            "with suppress(Exception): await run_for_each(list(queues), append, _AT_ONCE)",
        ),
    ),
    "a subscription begins no epoch": (
        an_upload_outlasts_the_subscription, "reproduce",
        lambda: edited(Buckets.change_attributes, "next_bucket_epoch(record.epoch)", "record.epoch"),
    ),
    "the mark ignores the outboxes": (
        a_mark_is_read_before_the_collection, "I24",
        lambda: edited(backlog._read_outboxes, "return changes,", "return set(),"),
    ),
}  # fmt: skip


@pytest.mark.long
@pytest.mark.parametrize("name", MUTANTS)
def test_a_safeguard_holds_and_its_mutant_is_caught(name):
    scenario, output, mutant = MUTANTS[name]
    simulate(scenario, seed=1)
    with mutant():
        find_violation(scenario, [1], output)
