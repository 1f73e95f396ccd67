"""A PUT runs at the same time as the deletion of its bucket."""

import pytest
import trio

from cluster.base.errors import BucketDeletedError, ClusterError, NotFoundError
from tests.support.sim.content import put_request
from tests.support.sim.run import simulate
from tests.support.sim.single_node import SingleNode

pytestmark = pytest.mark.sim


def test_a_put_whose_bucket_is_deleted_meanwhile_learns_that():
    outcomes = set()

    async def attempt(results, delay, request, *arguments):
        await trio.sleep(delay)
        try:
            await request(*arguments)
        except ClusterError as error:
            results[request.__name__] = type(error)

    async def main(rng, trace):
        async with trio.open_nursery() as background:
            world = SingleNode(rng, background, trace)
            world.end_faults()
            store = world.coordinator(background)
            for number in range(60):
                bucket = await store.create_bucket(f"bucket{number}", "me", b"")
                body = put_request((1, 200_000), rng)
                errors = {}
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(attempt, errors, 0.03, store.put, bucket, b"key", body)
                    nursery.start_soon(attempt, errors, number / 1000, store.delete_bucket, bucket)
                if "delete_bucket" not in errors:
                    outcomes.add(errors.get("put"))
            background.cancel_scope.cancel()

    simulate(main, seed=1)
    assert outcomes == {NotFoundError, BucketDeletedError}
