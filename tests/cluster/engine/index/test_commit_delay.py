"""Commits of small objects wait briefly for as many writers as were recently active."""

import itertools

import pytest
import trio

from cluster.engine.index.group_commit import GroupCommit

COMMIT_SECONDS = 0.004


class Drive:
    """A group commit over a disk that takes virtual time."""

    def __init__(self, nursery):
        self.sizes, self._rowids = [], itertools.count()

        async def later(seconds, call, *arguments):
            await trio.sleep(seconds)
            call(*arguments)

        def begin(batch, landed):
            self.sizes.append(len(batch.bodies))
            nursery.start_soon(later, COMMIT_SECONDS, landed, batch, None)

        self.commits = GroupCommit(
            begin, lambda call: nursery.start_soon(later, 0, call), print, incarnation=1
        )

    async def put(self):
        """Returns the seconds until the answer."""
        begun, commits, seq = trio.current_time(), self.commits, self.commits.seq
        commits.batch.bodies[next(self._rowids)] = b"small"
        commits.schedule()
        commits.launch_early()
        await commits.committed(seq)
        return trio.current_time() - begun

    async def put_together(self, count, apart=0.0):
        async with trio.open_nursery() as nursery:
            for _ in range(count):
                nursery.start_soon(self.put)
                await trio.sleep(apart)


@pytest.fixture
async def drive(nursery):
    """A drive that has had eight writers."""
    made = Drive(nursery)
    for _ in range(30):
        await made.put_together(8)
    made.sizes.clear()
    return made


async def test_writers_that_come_one_after_the_other_share_a_commit(drive, autojump_clock):
    await drive.put_together(6, apart=0.002)
    assert drive.sizes[0] >= 5


async def test_a_single_remaining_writer_waits_briefly_and_soon_not_at_all(drive, autojump_clock):
    times = [await drive.put() for _ in range(15)]
    assert 2 * COMMIT_SECONDS < max(times) <= 5 * COMMIT_SECONDS
    assert times[-1] == pytest.approx(COMMIT_SECONDS)


async def test_a_control_value_ends_the_wait(drive, autojump_clock, nursery):
    nursery.start_soon(drive.put)
    await trio.sleep(0.001)
    assert drive.sizes == []
    drive.commits.batch.ctl["ceiling_ms"] = b"1"
    drive.commits.schedule()
    await trio.sleep(0.001)
    assert drive.sizes == [1]


async def test_a_drive_that_fails_meanwhile_answers_at_once_and_commits_nothing(
    drive, autojump_clock
):
    with trio.fail_after(0.002):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(drive.put)
            await trio.sleep(0.001)
            drive.commits.fail("it is pulled")
    await trio.sleep(1)
    assert drive.sizes == []


async def test_the_last_of_many_writers_waits_needlessly_at_most_twice(autojump_clock, drive):
    await drive.put()
    await drive.put()
    assert await drive.put() == pytest.approx(COMMIT_SECONDS)
