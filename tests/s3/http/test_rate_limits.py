"""Rate limits throttle only the callers that exceed them."""

import pytest
from hypothesis import given, strategies as st

from s3.errors import S3Error
from s3.http.rate_limits import RateLimit, RateLimits, RateTable
from tests.support.s3.fake_objects import FakeObjects
from tests.support.s3.service import NOW, Empty, gateway, request


def allowed(limit, caller, now):
    try:
        limit.check(caller, now)
    except S3Error as error:
        return not (error.code == "SlowDown" and int(dict(error.headers)[b"Retry-After"]) >= 1)
    return True


def test_a_burst_of_one_second_is_allowed_and_then_the_steady_rate():
    limit = RateLimit(10)
    assert [allowed(limit, "a", NOW) for _ in range(12)] == [True] * 10 + [False] * 2
    assert allowed(limit, "b", NOW)
    assert [allowed(limit, "a", NOW + 0.2) for _ in range(3)] == [True, True, False]
    assert [allowed(limit, "a", NOW + 9) for _ in range(11)] == [True] * 10 + [False]


@given(st.floats(0.5, 50), st.lists(st.floats(0, 0.3), min_size=1, max_size=200))
def test_no_caller_gets_more_than_its_rate(rate, pauses):
    limit, now, passed = RateLimit(rate), 0.0, 0
    for pause in pauses:
        now += pause
        passed += allowed(limit, "a", now)
    assert passed <= rate * (now + 1) + 1


def test_a_rate_may_be_below_one_request_per_second():
    limit = RateLimit(0.5)
    assert [allowed(limit, "a", now) for now in (1, 2, 3)] == [True, False, True]


def test_processes_with_different_clocks_share_a_limit_that_other_callers_do_not_evict():
    table = RateTable()
    one, other = RateLimit(2, table), RateLimit(2, table, clock_offset=-1000)
    assert allowed(one, "a", 5)
    assert allowed(other, "a", 1005)
    assert all(allowed(one, str(number), 5) for number in range(30_000))
    assert not allowed(one, "a", 5)
    assert not allowed(other, "a", 1005)


def test_no_caller_is_tracked_without_a_rate_limit():
    limit = RateLimit(0)
    assert all(allowed(limit, "a", NOW) for _ in range(1000))


@pytest.mark.parametrize("what", ["address", "access_key", "bucket"])
async def test_each_limit_holds_for_its_callers(what):
    objects = FakeObjects()
    for name in ("bucket", "other"):
        await objects.create_bucket(name, "root", b"")
    subject = gateway(objects, [], limits=RateLimits(**{what: RateLimit(2)}))

    async def status(target, kind="good"):
        return (await subject.handle(request("GET", target, kind), Empty())).status

    assert [await status("/bucket") for _ in range(3)] == [200, 200, 503]
    assert await status("/other") == (200 if what == "bucket" else 503)
    # A wrong signature is not counted for the owner of the key, nor for a bucket.
    assert await status("/other", "wrong secret") == (503 if what == "address" else 403)
    assert await status("/-/ready", "none") == 200
