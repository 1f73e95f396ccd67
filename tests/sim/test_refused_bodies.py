"""A body whose commit has written nothing leaves the drives soon, and one whose commit is uncertain stays (I7)."""

from functools import partial

import attrs
import pytest
import trio
from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.base.errors import (
    OutcomeUnknownError,
    PreconditionError,
    QuorumError,
    StorageFullError,
)
from cluster.drives.drive import DriveError, DriveFullError
from cluster.objects.model import Absent, BodySummary, Imported, Versioning
from cluster.objects.write.refused import CommitWatch
from tests.sim.client_world import LIMITS
from tests.sim.sharing_scenes import SIZE, scene
from tests.support.sim.content import put_request, tag_of
from tests.support.sim.run import simulate

pytestmark = pytest.mark.sim
KEPT, REFUSED = (1, SIZE), (2, SIZE)
A_DAY = attrs.evolve(LIMITS, max_put_ms=86_400_000)


async def refusals(rng, trace, *, is_shared):
    async with scene(rng, trace, limits=A_DAY) as world:
        store = world.store
        if not is_shared:
            world.bucket = await store.create_bucket("plain", "root", b"", Versioning.ENABLED)
        imported = Imported(1000, b"" if is_shared else Ballot(1000, 0, 1).pack())

        def request(value):
            summary = BodySummary(etag=tag_of(value), attributes=b"", imported=imported)
            return replace(put_request(value, rng), summarize=lambda _: summary)

        await store.put(world.bucket, b"key", request(KEPT))
        await trio.sleep(1)
        before = world.shards()
        for value in KEPT, REFUSED:
            with pytest.raises(PreconditionError):
                await store.put(world.bucket, b"key", put_request(value, rng, (Absent(),)))
        if not is_shared:
            await store.put(world.bucket, b"key", request(REFUSED))  # the version exists
        assert world.shards() > before
        await trio.sleep(30)
        assert world.shards() == before
        assert await world.read(b"key") == KEPT


@pytest.mark.parametrize("is_shared", [False, True])
def test_the_shards_of_an_upload_that_stored_nothing_are_collected(is_shared):
    simulate(partial(refusals, is_shared=is_shared), seed=1)


@pytest.mark.parametrize(
    ("fault", "error"), [(DriveFullError, StorageFullError), (DriveError, QuorumError)]
)
def test_the_shards_of_an_upload_that_too_few_drives_took_are_collected(fault, error):
    async def refuse(*_, **__):
        await trio.sleep(0.1)
        raise fault("refused")

    async def work(rng, trace):
        async with scene(rng, trace, limits=A_DAY) as world:
            bucket = await world.store.create_bucket("plain", "root", b"", Versioning.ENABLED)
            for drive in list(world.drives())[1:]:
                drive.keep_shard = refuse
            with pytest.raises(error):
                await world.store.put(bucket, b"key", put_request(REFUSED, rng))
            await trio.sleep(0.2)
            assert world.shards() > 0
            await trio.sleep(30)
            assert world.shards() == 0

    simulate(work, seed=1)


@pytest.mark.parametrize("error", [OutcomeUnknownError("lost"), QuorumError(2, 1), TimeoutError()])
def test_a_refusal_does_not_make_an_earlier_commit_certain(error):
    watch = CommitWatch()
    for raised in error, PreconditionError("exists", absent=False):
        with pytest.raises(type(raised)), watch:
            raise raised
        assert watch.may_have_written
