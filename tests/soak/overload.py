"""A phase of overload: many clients upload as fast as they can, and a node is lost at the height of it."""

import time
from collections import Counter
from types import SimpleNamespace

from cli.client import send_request
from cluster.admin.api.nodes import CheckNodeStop, ListNodes
from tests.support.load.clients import KIB, MIB, OK, SLOW_DOWN, Clients, Request
from tests.support.waiting import block_until

_WRITERS, _READERS = 100, 8
# An index keeps the length that its largest burst gave it, so all phases store as much, however fast they run.
_UPLOADS_EACH = 10
_ANSWERS_BEFORE_KILL = 500
_SIZES = 8 * MIB, 4 * KIB, MIB, 64 * KIB


def overload(cluster, drive):
    """Loads all nodes, kills that of `drive` if the store can spare it, and reads and deletes what was stored.

    Raises AssertionError if an upload fails with anything but SlowDown before the kill, or if an object is lost.
    Returns the size of the uploads that the kill has interrupted, whose shards may stay for a day.
    """
    victim, prefix = drive.node, time.time_ns()
    survivors = _endpoints(cluster, [node for node in cluster.nodes if node is not victim])
    name = next(row.name for row in send_request(victim.state, ListNodes()) if row.is_asked)
    batches = [_uploads(f"{prefix}/{number}", number) for number in range(_WRITERS)]
    writers = Clients(_endpoints(cluster, cluster.nodes), batches)
    with writers.running():
        block_until(
            lambda: len(writers.replies) >= _ANSWERS_BEFORE_KILL,
            describe=lambda: f"the uploads are too slow: {_count(writers.replies)}",
        )
        may_stop = send_request(victim.state, CheckNodeStop(name)).ok
        uploads = _count(writers.replies)
        if may_stop:
            victim.process.kill()
            victim.process.wait()
    requests = {request for batch in batches for request in batch}
    stored = {reply.request for reply in writers.replies if reply.outcome == OK}
    reads = _send_again(survivors, "GET", stored)
    if may_stop:
        victim.start()
    assert cluster.wait_recovered() is not None, "the store stays unhealthy"
    rest = _send_again(survivors, "PUT", requests - stored)
    deletions = _send_again(survivors, "DELETE", requests)
    print(
        f"           uploads {uploads}, node killed: {may_stop}, reads {reads}, later uploads {rest}",
        flush=True,
    )
    assert sum(uploads.values()) < len(requests), "the load had ended before the kill"
    assert uploads.keys() - {SLOW_DOWN} == {OK}, f"uploads have failed: {uploads}"
    assert reads.keys() == {OK}, f"objects are lost: {reads}"
    assert rest.keys() <= {OK, SLOW_DOWN}, f"uploads have failed after the recovery: {rest}"
    assert deletions.keys() == {OK}, f"deletions have failed: {deletions}"
    return sum(x.request.size for x in writers.replies if x.outcome not in {OK, SLOW_DOWN})


def _endpoints(cluster, nodes):
    keys = cluster.keys()
    return [
        SimpleNamespace(
            endpoint=node.endpoint, access_key=keys.access_key, secret_key=keys.secret_key
        )
        for node in nodes
    ]


def _uploads(prefix, first):
    return [
        Request("PUT", f"{prefix}/{number}", _SIZES[number % len(_SIZES)])
        for number in range(first, first + _UPLOADS_EACH)
    ]


def _send_again(endpoints, method, uploads):
    requests = [Request(method, upload.key, upload.size) for upload in uploads]
    return _count(Clients(endpoints, [requests[n::_READERS] for n in range(_READERS)]).run_all())


def _count(replies):
    return dict(Counter(reply.outcome for reply in list(replies)))
