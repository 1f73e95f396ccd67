"""Tests the queue of uploads in virtual time."""

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from cluster.base.errors import OverloadedError
from cluster.base.meters import METERS
from cluster.objects.admission import MAX_WAIT_SECONDS, MAX_WAITING, UploadQueue

CHUNK = 4 << 20


class Uploads:
    """Uploads whose chunks take a fixed time, in a queue that admits from two to ten of them."""

    def __init__(self):
        self.queue = UploadQueue(10 * CHUNK)
        self.running = self.most = self.refused = 0

    async def run(self, seconds, chunks=1, size=CHUNK, is_slow=False):
        """Returns how long the upload has waited to begin."""
        begun = trio.current_time()
        with self.queue.open_ticket() as ticket:
            try:
                await self.queue.admit(ticket, size)
            except OverloadedError:
                self.refused += 1
                return None
            waited = trio.current_time() - begun
            for left in reversed(range(chunks)):
                self.running += 1
                self.most = max(self.most, self.running)
                await trio.sleep(seconds)
                self.running -= 1
                self.queue.note_served(0 if is_slow else size)
                if left:
                    await self.queue.resume(ticket, 0 if is_slow else size, is_last=left == 1)
        return waited

    async def start(self, nursery, count, *arguments):
        for _ in range(count):
            nursery.start_soon(self.run, *arguments)
        await wait_all_tasks_blocked()


@pytest.fixture
def uploads():
    return Uploads()


@pytest.mark.parametrize(("seconds", "most"), [(0.01, 10), (4, 2)])
async def test_the_number_of_running_uploads_follows_the_speed_of_the_drives(
    autojump_clock, uploads, seconds, most
):
    async with trio.open_nursery() as nursery:
        await uploads.start(nursery, 24, seconds)
    assert (uploads.most, uploads.refused, uploads.queue.waiting) == (most, 0, 0)


async def test_a_small_upload_overtakes_large_ones(autojump_clock, uploads, nursery):
    await uploads.start(nursery, 20, 4)
    assert await uploads.run(0, size=CHUNK // 8) <= 4


async def test_small_uploads_do_not_starve_a_large_one(autojump_clock, uploads, nursery):
    async def upload_small():
        while True:
            await uploads.run(4, size=CHUNK // 16)

    for _ in range(60):
        nursery.start_soon(upload_small)
    await trio.sleep(1)
    assert await uploads.run(0) <= 15


async def test_long_uploads_let_others_run_and_are_never_refused(autojump_clock, uploads):
    async with trio.open_nursery() as nursery:
        await uploads.start(nursery, 4, 4, 100)
        assert await uploads.run(4) <= 16
    assert (uploads.most, uploads.refused) == (2, 0)


async def test_a_crowd_of_slow_clients_keeps_nobody_waiting(autojump_clock, uploads, nursery):
    await uploads.start(nursery, 200, 0.25, 100, CHUNK, True)
    assert await uploads.run(0) <= 1


async def test_a_full_queue_refuses_at_once_and_empties_when_its_clients_leave(
    autojump_clock, uploads
):
    async with trio.open_nursery() as nursery:
        await uploads.start(nursery, 2 + MAX_WAITING + 5, 100)
        assert (uploads.queue.waiting, uploads.refused) == (MAX_WAITING, 5)
        assert METERS["uploads_waiting"].series[()] == [MAX_WAITING]
        with pytest.raises(OverloadedError):
            uploads.queue.check()
        nursery.cancel_scope.cancel()
    uploads.queue.check()
    assert await uploads.run(0, size=10 * CHUNK) == 0


async def test_an_upload_is_refused_before_its_client_gives_up(autojump_clock, uploads, nursery):
    await uploads.start(nursery, 3, 100)
    uploads.queue.check()
    await trio.sleep(MAX_WAIT_SECONDS - 1)
    with pytest.raises(OverloadedError):
        uploads.queue.check()
    await trio.sleep(2)
    assert uploads.refused == 1


async def test_a_slow_client_counts_only_while_the_drives_work_for_it(autojump_clock, uploads):
    queue = uploads.queue
    with queue.open_ticket() as ticket:
        await queue.admit(ticket, CHUNK)
        ticket.follow(lambda: min(trio.current_time(), 1000))
        for _ in range(1000):
            await trio.sleep(1)
            await queue.resume(ticket, 0, is_last=False)
        assert ticket.charge == CHUNK
        with trio.fail_after(10):
            while ticket.charge:  # noqa: ASYNC110 - as an upload does while its client is silent
                await trio.sleep(min(1, queue.reweigh(ticket)))


async def test_the_last_bytes_of_a_client_that_seemed_slow_wait_for_room_but_not_for_the_queue(
    autojump_clock, uploads, nursery
):
    queue = uploads.queue
    with queue.open_ticket() as ticket:
        await queue.admit(ticket, CHUNK)
        await queue.resume(ticket, 0, is_last=False)
        await uploads.start(nursery, 20, 4)
        await queue.resume(ticket, CHUNK, is_last=True)
        assert trio.current_time() == 4
        assert queue.waiting > 10
