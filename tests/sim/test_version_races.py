"""A request is paused before each of its register accesses in turn, while its version moves to another register."""

from contextlib import asynccontextmanager
from itertools import count

import pytest
import trio

from cluster.base.errors import NotEmptyError, NotFoundError, UnavailableError
from cluster.metadata.register_client import RegisterClient
from cluster.objects.model import NULL_VERSION, BodySummary, PartChoice, Versioning
from cluster.objects.spill import registers as spilled
from cluster.register import spill
from cluster.register.spill import MoveVersions
from tests.support.objects.local_store import read_range
from tests.support.sim.content import content, part_request, put_request
from tests.support.sim.mutants import replaced
from tests.support.sim.run import simulate
from tests.support.sim.single_node import SingleNode

pytestmark = pytest.mark.sim
KEY, VALUE = b"key", (1, 1700)


@pytest.fixture(autouse=True)
def _short_records(monkeypatch):
    monkeypatch.setattr(spill, "MOST_VERSIONS", 2)
    monkeypatch.setattr(spill, "KEPT_VERSIONS", 1)


class Key:
    """A key in a versioned bucket. `slow` serves the paused request, and `other` all other requests."""

    def __init__(self, rng, slow, other, bucket):
        self.rng, self.slow, self.other, self.bucket = rng, slow, other, bucket
        self.ids = []

    async def put(self, times=1):
        for _ in range(times):
            made = await self.other.put(self.bucket, KEY, put_request(VALUE, self.rng))
            self.ids.append(made.version_id or NULL_VERSION)
            await trio.sleep(1)  # a move that the write began ends in the background

    async def upload(self):
        """Stores a version whose part list is too long for the record."""
        store, bucket, data, choices = self.other, self.bucket, content(VALUE), []
        upload = await store.create_upload(bucket, KEY, b"")
        for number in range(1, 18):
            request = part_request(data[100 * number - 100 : 100 * number], self.rng)
            part = await store.put_part(bucket, KEY, upload, number, request)
            choices.append(PartChoice(number=number, etag=part.etag))
        summary = BodySummary(etag="whole", attributes=b"")
        made = await store.complete_upload(bucket, KEY, upload, choices, lambda *_: summary)
        self.ids.append(made.version_id)

    async def move_back(self):
        await self.other.delete(self.bucket, KEY, version_id=self.ids.pop())

    async def move_back_and_out(self):
        await self.move_back()
        await self.put()

    async def move_back_and_half_out(self):
        """The new spill register is filled, but the coordinator fails before the record drops the versions."""

        def failing(commit):
            async def fail_last_step(registers, ref, mutation, **options):
                if registers is self.other.context.registers and isinstance(mutation, MoveVersions):
                    raise UnavailableError("the node has died")
                return await commit(registers, ref, mutation, **options)

            return fail_last_step

        await self.move_back()
        with replaced(RegisterClient, "commit", failing):
            await self.put()

    async def attributes(self, version_id):
        return (await self.other.get(self.bucket, KEY, version_id)).version.attributes


@asynccontextmanager
async def open_key(rng, trace, versioning):
    async with trio.open_nursery() as nursery:
        world = SingleNode(rng, nursery, trace)
        world.end_faults()
        slow, other = world.coordinator(nursery), world.coordinator(nursery)
        yield Key(rng, slow, other, await other.create_bucket("sim", "root", b"", versioning))
        nursery.cancel_scope.cancel()


async def interleave(store, pause_at, request, interference):
    """Runs `interference` before that register access of `request`. False: the request has fewer accesses."""
    registers, task, accesses = store.context.registers, trio.lowlevel.current_task(), count()

    def paused(call):
        async def access(*arguments, **options):
            if trio.lowlevel.current_task() is task and next(accesses) == pause_at:
                await interference()
            return await call(*arguments, **options)

        return access

    for name in ("_read_newest", "query_key_space", "commit", "read_body"):
        setattr(registers, name, paused(getattr(registers, name)))
    await request()
    return next(accesses) > pause_at


def at_every_access(race, versioning=Versioning.ENABLED):
    """Runs `race(key, pause_at)` with each pause, until it returns False."""
    went_on = []

    async def main(rng, trace):
        async with open_key(rng, trace, versioning) as key:
            went_on.append(await race(key, len(went_on)))

    while all(went_on):
        simulate(main, seed=1)
    assert len(went_on) > 1


MOVES = pytest.mark.parametrize(
    "move", [Key.move_back, Key.move_back_and_out, Key.move_back_and_half_out]
)


@MOVES
def test_an_acknowledged_deletion_holds(move):
    async def race(key, pause_at):
        await key.put(3)
        oldest = key.ids[0]

        async def delete():
            assert await key.slow.delete(key.bucket, KEY, version_id=oldest) is not None
            with pytest.raises(NotFoundError):
                await key.attributes(oldest)

        return await interleave(key.slow, pause_at, delete, lambda: move(key))

    at_every_access(race)


@pytest.mark.long
@MOVES
def test_acknowledged_attributes_hold(move):
    async def race(key, pause_at):
        await key.put(3)

        async def tag():
            await key.slow.change_attributes(key.bucket, KEY, key.ids[0], lambda _: b"tag")
            assert await key.attributes(key.ids[0]) == b"tag"

        return await interleave(key.slow, pause_at, tag, lambda: move(key))

    at_every_access(race)


@pytest.mark.long
@pytest.mark.parametrize("make", [Key.put, Key.upload])
@pytest.mark.parametrize(("newer", "move"), [(1, Key.put), (2, Key.move_back)])
def test_a_read_follows_its_version(make, newer, move):
    async def race(key, pause_at):
        await make(key)
        await key.put(newer)

        async def read():
            found = await key.slow.get(key.bucket, KEY, key.ids[0])
            assert await read_range(found, 0, found.version.size) == content(VALUE)

        return await interleave(key.slow, pause_at, read, lambda: move(key))

    at_every_access(race)


def test_attributes_without_a_version_id_go_to_the_current_version():
    async def race(key, pause_at):
        await key.put()

        async def overwrite():
            await key.put()
            assert await key.attributes(key.ids[0]) == b""  # so the change comes after this write

        async def tag():
            tagged = await key.slow.change_attributes(key.bucket, KEY, None, lambda _: b"tag")
            assert tagged.version_id == key.ids[-1]

        return await interleave(key.slow, pause_at, tag, overwrite)

    at_every_access(race)


def test_attributes_of_a_deleted_null_version_move_nothing_back(monkeypatch):
    monkeypatch.delattr(spilled, "_begin_return")

    async def race(key, pause_at):
        await key.put()
        key.bucket = await key.other.set_versioning(key.bucket, Versioning.ENABLED)
        await key.put(3)
        errors = []

        async def tag():
            try:
                await key.slow.change_attributes(key.bucket, KEY, NULL_VERSION, lambda _: b"tag")
            except NotFoundError as error:
                errors.append(error)

        async def delete():
            await key.other.delete(key.bucket, KEY, version_id=NULL_VERSION)

        was_paused = await interleave(key.slow, pause_at, tag, delete)
        assert bool(errors) is was_paused
        return was_paused

    at_every_access(race, Versioning.UNVERSIONED)


@pytest.mark.long
def test_a_bucket_is_not_empty_while_its_last_versions_move_back():
    async def race(key, pause_at):
        await key.put(3)

        async def delete_bucket():
            with pytest.raises(NotEmptyError):
                await key.other.delete_bucket(key.bucket)

        async def delete_newest():
            await key.slow.delete(key.bucket, KEY, version_id=key.ids[2])
            assert (await key.other.get(key.bucket, KEY)).version.version_id == key.ids[1]

        return await interleave(key.slow, pause_at, delete_newest, delete_bucket)

    at_every_access(race)
