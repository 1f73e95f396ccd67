"""Concurrent tasks pass through their stages together, and a task that is alone runs on."""

import trio
import trio.testing

from cluster.base.cohorts import join_cohort


async def test_all_tasks_finish_a_stage_before_any_begins_the_next():
    stages = []

    async def request():
        for stage in range(4):
            await join_cohort()
            stages.append(stage)

    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(request)
    assert stages == sorted([*range(4)] * 5)


async def test_a_task_that_is_alone_does_not_yield():
    await join_cohort()
    with trio.testing.assert_no_checkpoints():
        await join_cohort()


async def test_a_cancelled_task_goes_on():
    with trio.CancelScope() as scope:
        scope.cancel()
        await join_cohort()
    assert not scope.cancelled_caught
