"""Tests the admission and the intake of uploads in virtual time, with drives that take a fixed time for each buffer."""

import math

import attrs
import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from cluster.base.errors import OverloadedError
from cluster.base.fair_budget import MAX_WAIT_SECONDS
from cluster.base.meters import METERS
from cluster.base.requesters import Requester, on_behalf_of
from cluster.base.supervision import Background
from cluster.objects.admission import UploadBudgets
from cluster.objects.buffers import BufferPool
from cluster.objects.write.intake import Intake

KI, MI = 1 << 10, 1 << 20
STRIPE, PARITY, CHUNK = 256 * KI, 128 * KI, 4 * MI
BUDGET = 64 * MI
URL = Requester("application", "proxy", "inbox", b"one")
OTHER_URL = URL._replace(key=b"other")
OTHER_CLIENT = URL._replace(address="elsewhere")


@attrs.define
class Client:
    """A body of which `burst` bytes arrive at once, and then `rate` bytes a second, in ten steps."""

    size_hint: int
    burst: float = math.inf
    rate: int = 0
    _sent: int = 0
    _began: float = attrs.field(factory=trio.current_time)

    async def readinto(self, buffer):
        await trio.lowlevel.checkpoint()
        while self._sent < self.size_hint:
            steps = int(10 * (trio.current_time() - self._began))
            arrived = min(self.size_hint, self.burst + steps * self.rate // 10)
            if arrived > self._sent:
                count = min(len(buffer), arrived - self._sent)
                self._sent += count
                return count
            await trio.sleep(0.101 if self.rate else math.inf)
        return 0


class Uploads:
    """The uploads of one process."""

    def __init__(self, nursery):
        self.nursery = nursery
        self.pool = BufferPool(BUDGET, Background(nursery, pytest.fail))
        self.admission = UploadBudgets(self.pool)
        self.writing = self.most_writing = self.refused = 0

    async def run(self, requester, client, write_seconds=0.0):
        """Returns the seconds that the upload has taken, or None if it was refused."""
        began = trio.current_time()
        try:
            with on_behalf_of(requester), self.admission.open_ticket(client.size_hint) as ticket:
                intake = Intake(ticket, client, b"", client_seconds=0.25)
                while not await self._store_next(ticket, intake, write_seconds):
                    pass
        except OverloadedError:
            self.refused += 1
            return None
        return trio.current_time() - began

    async def _store_next(self, ticket, intake, seconds):
        received = await intake.receive(STRIPE, PARITY, CHUNK // STRIPE)
        self.writing += 1
        self.most_writing = max(self.most_writing, self.writing)
        try:
            await trio.sleep(seconds)
        finally:
            self.writing -= 1
            received.lease.release()
        ticket.note_stored(received.filled, seconds)
        return received.is_last

    async def start(self, count, client, write_seconds=0.0, *, nursery=None, has_keys=True):
        """Starts uploads from the client of URL, each for a key of its own unless `has_keys` is false."""
        for number in range(count):
            requester = URL._replace(key=b"%d" % number) if has_keys else URL
            (nursery or self.nursery).start_soon(
                self.run, requester, attrs.evolve(client), write_seconds
            )
        await wait_all_tasks_blocked()


@pytest.fixture
async def uploads(nursery):
    return Uploads(nursery)


@pytest.mark.parametrize(("seconds", "most"), [(0.01, 8), (4, 2)])
async def test_the_number_of_running_uploads_follows_the_speed_of_the_drives(
    autojump_clock, uploads, seconds, most
):
    async with trio.open_nursery() as nursery:
        await uploads.start(24, Client(CHUNK), seconds, nursery=nursery)
    assert (uploads.most_writing, uploads.refused, uploads.admission.waiting) == (most, 0, 0)
    assert uploads.pool.used == uploads.admission.incomplete.used == 0


async def test_stalled_uploads_hold_only_what_has_arrived(autojump_clock, uploads):
    await uploads.start(1000, Client(CHUNK, burst=5 * KI))
    assert uploads.pool.used == 0
    assert uploads.admission.incomplete.used == 1000 * (5 + 8) * KI
    assert await uploads.run(OTHER_URL, Client(CHUNK)) == 0


@pytest.mark.long
@pytest.mark.parametrize("burst", [STRIPE - 1, STRIPE, 2 * STRIPE - 1])
@pytest.mark.parametrize(("has_keys", "bystander"), [(False, OTHER_URL), (True, OTHER_CLIENT)])
async def test_uploads_that_stall_near_the_end_of_a_stripe_delay_no_other(
    autojump_clock, uploads, burst, has_keys, bystander
):
    await uploads.start(300, Client(100 * MI, burst=burst), has_keys=has_keys)
    for _ in range(2):
        assert await uploads.run(bystander, Client(MI, burst=0, rate=MI // 2)) < 2.4
        assert uploads.admission.incomplete.used < BUDGET
        await trio.sleep(40)


async def test_a_stream_of_uploads_that_stall_after_a_burst_does_not_delay_their_own_client(
    autojump_clock, uploads
):
    for number in range(200):
        client = Client(CHUNK, burst=STRIPE * (1 + number % 4))
        uploads.nursery.start_soon(uploads.run, URL._replace(key=b"%d" % number), client)
        await trio.sleep(0.05)
    assert await uploads.run(OTHER_URL, Client(MI)) < 0.25


async def test_more_slow_uploads_than_fit_into_the_memory_all_finish(autojump_clock, uploads):
    async with trio.open_nursery() as nursery:
        await uploads.start(400, Client(2 * STRIPE, burst=200 * KI, rate=STRIPE), nursery=nursery)
    assert uploads.refused == 0


async def test_the_buffer_follows_the_speed_of_the_client(autojump_clock, uploads):
    sizes = []
    with uploads.admission.open_ticket(None) as ticket:
        client = Client(100 * MI, burst=CHUNK + 3 * STRIPE, rate=STRIPE // 2)
        intake = Intake(ticket, client, b"", client_seconds=0.25)
        for _ in range(4):
            received = await intake.receive(STRIPE, PARITY, CHUNK // STRIPE)
            sizes.append((len(received.lease.buffer) // STRIPE, received.filled // STRIPE))
            received.lease.release()
    assert sizes == [(16, 16), (16, 3), (1, 1), (1, 1)]


@pytest.mark.parametrize(("seconds", "is_limited"), [(0.04, False), (1, True)])
async def test_slow_clients_count_in_full_only_while_the_drives_are_busy(
    autojump_clock, uploads, seconds, is_limited
):
    await uploads.start(20, Client(100 * MI, burst=0, rate=STRIPE), seconds)
    await trio.sleep(5)
    uploads.most_writing = 0
    await trio.sleep(5)
    assert (uploads.most_writing <= 2) == is_limited


async def test_uploads_to_hung_drives_leave_room_for_a_download(autojump_clock, uploads):
    with uploads.admission.open_ticket(None) as ticket:
        ticket.note_stored(10 * BUDGET)
    for number in range(40):
        for size in (CHUNK, 5 * KI):
            user = Requester(str(number))
            uploads.nursery.start_soon(uploads.run, user, Client(size), math.inf)
    await wait_all_tasks_blocked()
    assert uploads.pool.used > BUDGET // 2
    assert uploads.pool.try_reserve(URL, CHUNK)


async def test_another_client_does_not_wait_for_the_line(autojump_clock, uploads):
    await uploads.start(20, Client(CHUNK), 4)
    assert await uploads.run(OTHER_CLIENT, Client(CHUNK)) <= 4


async def test_a_small_body_does_not_wait_behind_large_ones(autojump_clock, uploads):
    await uploads.start(20, Client(CHUNK), 4)
    assert await uploads.run(OTHER_URL, Client(64 * KI)) == 0


async def test_long_uploads_let_others_run_and_are_never_refused(autojump_clock, uploads):
    async with trio.open_nursery() as nursery:
        await uploads.start(4, Client(30 * CHUNK), 4, nursery=nursery)
        assert await uploads.run(OTHER_URL, Client(CHUNK), 4) <= 20
    assert (uploads.most_writing, uploads.refused) == (2, 0)


async def test_an_upload_is_refused_before_its_client_gives_up(autojump_clock, uploads):
    await uploads.start(3, Client(CHUNK), 100)
    await trio.sleep(MAX_WAIT_SECONDS - 1)
    assert (uploads.refused, uploads.admission.waiting) == (0, 1)
    assert METERS["uploads_waiting"].series[()] == [1]
    await trio.sleep(2)
    assert (uploads.refused, uploads.admission.waiting) == (1, 0)


async def test_long_uploads_leave_streams_to_other_clients(autojump_clock, uploads):
    def begin(requester):
        with on_behalf_of(requester):
            uploads.admission.open_ticket(None).hold_streams(2)

    for _ in range(336):
        begin(URL)
    with pytest.raises(OverloadedError):
        begin(URL)
    begin(OTHER_URL)
