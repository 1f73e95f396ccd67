"""The log says why a request got 503 or 507, and the health endpoints tell their checks apart."""

import ast
from pathlib import Path

import pytest

import s3
from cluster.base.errors import OverloadedError, QuorumError, StorageFullError
from s3.errors import CODES
from s3.http.rate_limits import RateLimit, RateLimits
from tests.support.s3.service import (
    Empty,
    FixedHealth,
    Untouchable,
    all_run,
    gateway,
    request,
    served,
)


@pytest.mark.parametrize(
    ("error", "status", "reason"),
    [
        (QuorumError(4, 2), 503, "2 of 4 needed drives answered (node b is down)"),
        (OverloadedError("the queue is full"), 503, "the queue is full"),
        (StorageFullError("no inodes are left"), 507, "no inodes are left"),
    ],
)
async def test_the_log_has_the_reason_and_the_client_does_not(error, status, reason):
    async def fail(*_):
        raise error

    events, health = [], FixedHealth(faults="node b is down")
    server = gateway(Untouchable(), events, all_run(fail), health=health)
    answer = await served(server, request("GET", "/"))
    assert (answer.status, events[-1].reason) == (status, reason)
    assert str(error).encode() not in answer.body


async def test_a_rate_limit_is_named():
    events = []
    server = gateway(Untouchable(), events, limits=RateLimits(address=RateLimit(1)))
    for _ in range(2):
        await served(server, request("GET", "/", "none"))
    assert [event.reason for event in events] == [
        None,
        "peer has exceeded its limit of 1 requests a second",
    ]


def test_every_503_and_507_in_the_source_has_a_reason():
    """Those of `error_mapping` get the text of the error that they translate."""
    root = Path(s3.__file__).parent.parent
    codes = {code for code, (status, _) in CODES.items() if status in {503, 507}}
    calls = [
        (f"{path}:{call.lineno}", {keyword.arg for keyword in call.keywords})
        for package in ("s3", "cli")
        for path in (root / package).rglob("*.py")
        if path.name != "error_mapping.py" and "S3Error(" in (source := path.read_text())
        for call in ast.walk(ast.parse(source))
        if isinstance(call, ast.Call) and getattr(call.func, "id", "") == "S3Error"
        if call.args and getattr(call.args[0], "value", "") in codes
    ]
    assert calls
    assert [where for where, keywords in calls if "reason" not in keywords] == []


@pytest.mark.parametrize(
    ("failing", "statuses"),
    [
        ((), [200, 200, 200]),
        (("ready",), [503, 200, 200]),
        (("ready", "can_write"), [503, 503, 200]),
        (("ready", "can_write", "can_read"), [503, 503, 503]),
    ],
)
async def test_each_health_endpoint_has_its_own_check(failing, statuses):
    events = []
    server = gateway(Untouchable(), events, health=FixedHealth(*failing))
    for target in ("/-/ready", "/-/cluster", "/-/cluster/read"):
        await served(server, request("GET", target, "none"))
    assert [event.status for event in events] == statuses
    assert all(event.reason for event in events if event.status == 503)


@pytest.mark.parametrize(
    ("failing", "query", "status"),
    [
        ((), "maintenance=true", 200),
        (("can_stop",), "maintenance=true", 412),
        (("can_stop",), "maintenance=false", 200),
        (("can_stop", "can_write"), "maintenance=true", 503),
        (("can_stop",), "maintenance=yes", 400),
    ],
)
async def test_a_stop_that_would_fail_requests_is_412(failing, query, status):
    server = gateway(Untouchable(), [], health=FixedHealth(*failing))
    answer = await server.handle(request("GET", f"/-/cluster?{query}", "none"), Empty())
    assert answer.status == status
