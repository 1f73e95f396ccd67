"""The events of reads while their queue cannot be written."""

import pytest
import trio

from cluster.objects.model import Resubscribe
from cluster.register.changes import Subscription
from cluster.register.records import ChangeKind
from ext.notifications.delivery import MESSAGES
from ext.notifications.reads import ReadEvents
from ext.notifications.watching import RecentChanges
from s3.answered import Answered
from s3.protocol.messages import ReadVersion
from tests.support.sim.cluster import NODES
from tests.support.sim.quiet import quiet_world
from tests.support.sim.run import simulate

pytestmark = [pytest.mark.sim, pytest.mark.long]
QUEUE = "notify:hook"
READ = Answered(
    request_id="", remote="", method="GET", operation="GetObject", bucket="sim", key="a", access_key=None,
    status=200, code=None, seconds=0, read=ReadVersion(None, 1, "etag"),
)  # fmt: skip


def count_lost():
    return MESSAGES.series.get(("hook", "lost"), [0])[0]


def test_events_outlast_an_outage_up_to_their_limit():
    async def run(rng, trace):
        async with (
            quiet_world(rng, trace, delay=0.001, commit=0.001) as (world, bucket),
            trio.open_nursery() as nursery,
        ):
            core, lost_before = world.processes[NODES[0]].core, count_lost()
            subscribe = Resubscribe(QUEUE, (Subscription(QUEUE, kinds=(ChangeKind.READ,)),))
            await core.store.change_bucket(bucket, lambda same: same, subscribe)
            await core.store.get_bucket("sim")
            reads, has_stopped = ReadEvents(RecentChanges()), trio.Event()
            nursery.start_soon(reads.run, core, has_stopped)
            for other in NODES[1:]:
                world.network.partition(NODES[0], other)
            await trio.sleep(1)
            for _ in range(10_003):
                reads.record(READ)
            await trio.sleep(60)
            assert count_lost() - lost_before == 3
            for other in NODES[1:]:
                world.network.unblock(NODES[0], other)
                world.network.unblock(other, NODES[0])
            await trio.sleep(30)
            assert len(set(await core.feed.peek(QUEUE, 20_000))) == 10_000
            has_stopped.set()

    simulate(run, seed=1)
