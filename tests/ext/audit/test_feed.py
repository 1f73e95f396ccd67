"""The feed of one process: what it keeps, what a poll returns, and who is active."""

import os

import pytest
from msgspec.structs import replace

from cli.serve.log import Log
from cluster.admin.api.base import AdminCaller
from cluster.admin.api.feed import GetFeed
from cluster.admin.service import AdminCall
from cluster.membership.monitor import PeerChanged
from ext.api import connect_consumers
from ext.audit.activity import CountActivity, merge_shares
from ext.audit.feed import WATCH_MS, FindRecords, TakeRecords
from ext.audit.recorder import Recorder
from tests.support.s3.answered_requests import answered


class Process:
    """A recorder, and the clocks that it reads."""

    def __init__(self, sink):
        self.ms = 1_000_000
        self.log = Log(as_json=True, requests="none", fd=sink)
        self.emit = connect_consumers(self.log, ())
        self.recorder = Recorder(self.log, self.emit, self)
        self.log.on_event = self.recorder.add_log_event

    def steady_ms(self):
        return self.ms

    wall_ms = steady_ms

    def poll(self, after_ms=0, **filters):
        self.ms += 1
        return self.recorder.recent.find(FindRecords(GetFeed(**filters), after_ms, self.ms - 1))

    def activity(self):
        return self.recorder.activity.count(CountActivity(self.ms))


@pytest.fixture
def process():
    sink = os.open(os.devnull, os.O_WRONLY)
    made = Process(sink)
    yield made
    made.log.close()
    os.close(sink)


def test_ordinary_requests_are_kept_only_while_someone_watches(process):
    process.emit(answered(key="unseen", status=200))
    assert process.poll().records == []
    process.emit(answered(key="first", status=200))
    cursor = process.ms
    assert [one.key for one in process.poll().records] == ["first"]
    process.emit(answered(key="second", status=200))
    assert [one.key for one in process.poll(cursor).records] == ["second"]
    process.ms += WATCH_MS + 1
    process.emit(answered(key="unseen", status=200))
    assert process.poll().records == []


def test_a_slow_reader_gets_the_newest_records_and_learns_of_the_others(process):
    process.poll()
    cursor = process.ms - 1
    for number in range(10_050):
        process.emit(answered(key=str(number)))
    found = process.poll(cursor, limit=2)
    assert ([one.key for one in found.records], found.skipped) == (["10048", "10049"], 9999)


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({}, "get put change down up"),
        ({"kinds": ("admin", "admin-read")}, "change read"),
        ({"bucket": "photos"}, "put"),
        ({"prefix": "2026/"}, "put"),
        ({"operation": "getobject"}, "get"),
        ({"operation": "admin:AddUser"}, "change"),
        ({"caller": "ann"}, "put change"),
        ({"caller": "::1"}, "get put"),
        ({"errors": True}, "get down"),
        ({"min_seconds": 1}, "put"),
        ({"kinds": ("log",), "level": "warning"}, "down"),
        ({"text": "NO ROUTE"}, "down"),
        ({"caller": "ann", "errors": True}, ""),
    ],
)
def test_filters(process, filters, expected):
    ann = AdminCaller("key", "user/ann")
    events = {
        "get": answered(),
        "put": answered(
            operation="PutObject", bucket="photos", key="2026/a", user="ann", status=200, seconds=2
        ),
        "change": AdminCall(action="admin:AddUser", is_change=True, caller=ann, status=200),
        "read": AdminCall(action="admin:ListUsers", is_change=False, caller=ann, status=200),
        "down": PeerChanged("b", is_up=False, reason="no route"),
        "up": PeerChanged("b", is_up=True, reason=""),
    }
    process.poll(kinds=("request", "admin-read"))
    names = {}
    for name, event in events.items():
        process.ms += 1
        names[process.ms] = name
        process.emit(event)
    records = process.poll(**filters).records
    assert [names[round(one.time.timestamp() * 1000)] for one in records] == expected.split()


def test_activity_is_the_rate_of_the_last_ten_seconds(process):
    assert process.activity().clients == []
    for _ in range(20):
        process.emit(answered(user="ann", status=200, sent_bytes=100))
        process.emit(answered(user="ann", bucket="other"))
        process.emit(answered(remote="10.0.0.1"))
        process.ms += 1000
        found = process.activity()
    ann, stranger = found.clients
    assert (ann.name, stranger.name, stranger.remote) == ("ann", "anonymous", "10.0.0.1")
    rates = ann.requests_per_second, ann.errors_per_second, ann.sent_bytes_per_second
    assert rates == pytest.approx((2, 1, 100))
    assert [one.name for one in found.buckets] == ["b", "other"]
    assert merge_shares([found.clients] * 2)[0].requests_per_second == pytest.approx(4)


def test_many_clients_take_bounded_memory(process):
    process.activity()
    for number in range(1500):
        process.emit(answered(remote=str(number)))
    clients = process.activity().clients
    assert (len(clients), clients[0].name, clients[0].requests_per_second) == (
        1001,
        "(others)",
        500,
    )


def test_failed_and_slow_requests_are_kept_without_a_watcher_and_push_out_no_other_kind(process):
    process.emit(answered(key="denied", account="a", denial="no policy allows it"))
    process.emit(answered(key="stale", claimed_key="AK", denial="the signature is wrong"))
    process.emit(answered(key="slow", seconds=2.0, waits={"client": 0.001, b"d" * 16: 1.5}))
    for _ in range(1500):
        process.emit(answered(key="absent", status=404))
        process.emit(answered(key="scanned", denial="no policy allows it"))
    assert len(process.poll(prefix="stale").records) == 1
    (denied,) = process.poll(prefix="denied").records
    assert denied.reason == "no policy allows it"
    (slow,) = process.poll(prefix="slow").records
    assert [(wait.cause, wait.seconds) for wait in slow.waits] == [("drive", 1.5)]
    process.emit(answered(key="watched", status=404))
    assert len(process.poll(prefix="watched").records) == 1


def test_refusals_push_out_no_admin_change(process):
    stranger = AdminCaller("anonymous", "")
    process.emit(AdminCall(action="admin:AddUser", is_change=True, caller=stranger, status=200))
    for _ in range(1500):
        process.emit(AdminCall(action="GET /metrics", is_change=False, caller=stranger, status=401))
    assert len(process.poll(operation="AddUser").records) == 1


def test_the_records_of_a_gateway_move_to_the_storage_process_in_their_order(process):
    for key in "first", "third":
        process.emit(answered(key=key, status=404))
        process.ms += 10
    taken = process.recorder.recent.take(TakeRecords("client-error"))
    assert process.poll().records == []
    process.ms -= 15
    process.recorder.recent.add("client-error", replace(taken[0][1], key="second"), process.ms)
    process.ms += 15
    process.recorder.recent.merge("client-error", taken)
    assert [one.key for one in process.poll(errors=True).records] == ["first", "second", "third"]
