"""Conditional reads follow RFC 9110 section 13.2.2, and the conditions of writes become preconditions."""

import pytest
from hypothesis import given, strategies as st

from cluster.base.clock import Ballot
from cluster.objects.model import Absent, ETagIn, ETagNotIn, ModifiedAt, Present
from cluster.register.mutations import PutVersion, apply_mutation
from cluster.register.records import KeyState
from s3.errors import S3Error
from s3.protocol.messages import Headers, http_date
from s3.protocol.preconditions import (
    check_read,
    etags,
    http_seconds,
    last_modified,
    time_condition,
    write_conditions,
)
from tests.support.register.samples import version

MTIME_MS = 784_111_777_500  # half a second after a whole second
FOUND = version("abc", mtime_ms=MTIME_MS)
AT = "Sun, 06 Nov 1994 08:49:37 GMT"
BEFORE = "Sun, 06 Nov 1994 08:49:36 GMT"
AFTER = "Sun, 06 Nov 1994 08:49:38 GMT"


def headers(**values: str) -> Headers:
    return Headers(
        [(name.replace("_", "-").encode(), value.encode()) for name, value in values.items()]
    )


def outcome(sent: Headers, prefix: bytes = b"", found=FOUND, now=MTIME_MS / 1000 + 60) -> int:
    try:
        check_read(sent, found, now, prefix=prefix)
    except S3Error as error:
        return error.status
    return 200


READS = [
    ({}, 200),
    ({"if_match": '"abc"'}, 200),
    ({"if_match": "abc"}, 200),
    ({"if_match": '"x", "abc"'}, 200),
    ({"if_match": "*"}, 200),
    ({"if_match": '"x"'}, 412),
    ({"if_unmodified_since": AT}, 200),
    ({"if_unmodified_since": AFTER}, 200),
    ({"if_unmodified_since": BEFORE}, 412),
    ({"if_match": '"abc"', "if_unmodified_since": BEFORE}, 200),
    ({"if_match": '"x"', "if_unmodified_since": AFTER}, 412),
    ({"if_none_match": '"abc"'}, 304),
    ({"if_none_match": 'W/"abc"'}, 304),
    ({"if_none_match": "*"}, 304),
    ({"if_none_match": '"x"'}, 200),
    ({"if_modified_since": AT}, 304),
    ({"if_modified_since": AFTER}, 304),
    ({"if_modified_since": BEFORE}, 200),
    ({"if_none_match": '"x"', "if_modified_since": AFTER}, 200),
    ({"if_none_match": '"abc"', "if_modified_since": BEFORE}, 304),
    ({"if_match": '"abc"', "if_none_match": '"abc"'}, 304),
    ({"if_modified_since": "nonsense"}, 200),
    ({"if_unmodified_since": "nonsense"}, 200),
    ({"if_modified_since": "Sun, 06 Nov 1994 08:49:37 -0000"}, 304),
]


@pytest.mark.parametrize(("sent", "status"), READS)
def test_reads(sent: dict[str, str], status: int) -> None:
    assert outcome(headers(**sent)) == status


@pytest.mark.parametrize(("sent", "status"), READS)
def test_sources_of_copies_are_never_304(sent: dict[str, str], status: int) -> None:
    prefixed = headers(**{f"x_amz_copy_source_{name}": value for name, value in sent.items()})
    assert outcome(prefixed, b"x-amz-copy-source-") == (412 if status == 304 else status)


SECONDS = MTIME_MS // 1000
ERRORS = st.sampled_from([0, 0, 20, -20, 7200, -7200, 400 * 86400, -3650 * 86400])


@given(st.lists(ERRORS, min_size=2, max_size=5), st.sampled_from([60, 1000 * 86400]))
def test_the_date_of_replaced_content_never_gives_304(errors, later):
    """A key is written every three seconds, by clocks with these errors."""
    state, dates = KeyState(), []
    for number, error in enumerate(errors):
        written = version(mtime_ms=(SECONDS + 3 * number + error) * 1000)
        state = apply_mutation(PutVersion(version=written), state, Ballot(number + 1, 0, 1))
        dates.append(state.live.mtime_ms // 1000)
        assert abs(dates[-1] - written.mtime_ms // 1000) <= 30
    # Dates have a resolution of one second: two clocks that differ by as much can give the same one.
    for date in set(dates[:-1]) - {dates[-1] - 1, dates[-1]}:
        sent = headers(if_modified_since=http_date(date).decode())
        assert outcome(sent, found=state.live, now=SECONDS + later) == 200


@pytest.mark.parametrize(
    ("misdated", "since", "status"),
    [(7200, 0, 304), (7200, 7200, 200), (7200, 7201, 304), (0, 0, 200), (None, 9000, 200)],
)
def test_dates_written_by_a_wrong_clock(misdated, since, status):
    misdated_ms = 0 if misdated is None else MTIME_MS + 1000 * misdated
    found = version(mtime_ms=MTIME_MS, misdated_ms=misdated_ms)
    sent = headers(if_modified_since=http_date(SECONDS + since).decode())
    assert outcome(sent, found=found, now=SECONDS + 8000) == status


def test_last_modified_is_never_far_in_the_future():
    assert last_modified(FOUND, SECONDS - 5) == AT.encode()
    assert last_modified(FOUND, SECONDS - 3600) == http_date(SECONDS - 3600)


def test_writes() -> None:
    assert write_conditions(headers()) == ()
    assert write_conditions(headers(if_none_match="*")) == (Absent(),)
    assert write_conditions(headers(if_match="*")) == (Present(),)
    assert write_conditions(headers(if_match='"a"')) == (ETagIn(etags=("a",)),)
    none_of = ETagNotIn(etags=("a", "b"))
    assert write_conditions(headers(if_none_match='"a", "b"')) == (none_of,)
    both = headers(if_none_match="*", if_match='"a"')
    assert write_conditions(both) == (ETagIn(etags=("a",)), Absent())


@pytest.mark.parametrize("text", [AT, "1994-11-06T08:49:37Z", "1994-11-06T09:49:37.500+01:00"])
def test_the_time_of_a_deletion(text: str) -> None:
    assert time_condition(text, "name") == ModifiedAt(second=MTIME_MS // 1000)


@given(st.text(max_size=60))
def test_no_date_crashes_the_parser(text: str) -> None:
    assert http_seconds(text) is None or isinstance(http_seconds(text), float)


@given(st.binary(max_size=60))
def test_no_etag_crashes_the_parser(value: bytes) -> None:
    sent = Headers([(b"if-none-match", value)])
    assert outcome(sent) in {200, 304}
    assert etags(sent.get(b"if-none-match") or "")
