"""Builds lifecycle configurations."""

import random

from cluster.base.clock_history import ClockHistory
from cluster.base.clock_trust import ClockVerdict
from cluster.feed.model import FeedBacklog
from s3.buckets.expirer import Expirer, ExpirySettings
from s3.objects.deletions import KeyDeleted

TAG = "<Tag><Key>a</Key><Value> b</Value></Tag>"
NEWER = "<NewerNoncurrentVersions>2</NewerNoncurrentVersions>"


def document(*rules):
    return f"<LifecycleConfiguration>{''.join(rules)}</LifecycleConfiguration>".encode()


def rule(
    action="<Expiration><Days>1</Days></Expiration>", about="<Filter/>", status="Enabled", name=""
):
    return f"<Rule>{name}{about}<Status>{status}</Status>{action}</Rule>"


OLD = "<NoncurrentVersionExpiration><NoncurrentDays>3</NoncurrentDays>{}</NoncurrentVersionExpiration>"


def expirer(
    objects,
    now,
    events,
    *,
    verdict=ClockVerdict,
    hybrid=None,
    queues=(),
    deletions=None,
    **settings,
):
    async def wait_running():
        pass

    async def backlog(prefix):
        return FeedBacklog(0, {name: one for name, one in queues if name.startswith(prefix)})

    def emit(event):
        (deletions if isinstance(event, KeyDeleted) else events).append(event)

    deletions = [] if deletions is None else deletions
    history = ClockHistory()
    history.observe(int((hybrid or now) * 1000), int(now * 1000))
    return Expirer(
        objects=objects, settings=ExpirySettings(**settings), now=lambda: now,
        is_mine=lambda _: True, wait_running=wait_running,
        emit=emit, rng=random.Random(1), clock_verdict=verdict, clock_history=lambda: history,
        backlog=backlog,
    )  # fmt: skip
