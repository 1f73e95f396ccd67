"""An accepted state causes reference checks for remote bodies, and the chosen state decides about each."""

import msgspec
import pytest

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import BucketId, DataId, OpId, UploadId
from cluster.register.age_rule import Limits
from cluster.register.keys import object_row, part_row
from cluster.register.records import Applied, KeyState, Part, Register, SharedBody, Upload, Version
from cluster.register.remote_bodies import (
    BodyVerdict,
    ReferenceCheck,
    checks_on_change,
    decide_body,
    make_check,
    unreferenced_remote_parts,
)

BUCKET, UPLOAD = BucketId(b"b" * 16), UploadId(b"u" * 16)
ROW, PART_ROW = object_row(BUCKET, b"key"), part_row(BUCKET, UPLOAD, 1, b"key")
SHARED = SharedBody(object_row(BUCKET, b"shared"), 0)
LIMITS = Limits(op_ttl_ms=100, max_put_ms=1000)
AGE = 1100
BORN = 50_000


def at(ms):
    return Ballot(BORN + ms, 0, 1)


def body(number=1, *, shared=SHARED, staged=0b111111):
    data_id = DataId(BORN.to_bytes(6, "big") + number.to_bytes(10, "big"))
    return Part(1, 4, "v", b"", data_id, at(0), "c", 0, 4, 2, 65536, staged, bytes(16), shared)


def state(*parts, uploads=(), removed=(), upload=None):
    version = Version(None, False, at(1), 1, 4, "v", b"", 1, parts=parts, upload_id=upload)
    ring = (Applied(OpId(bytes(16)), at(1), tuple(removed)),)
    return KeyState(versions=(version,) if parts else (), uploads=tuple(uploads), ring=ring)


def opened(ms=-10, upload=UPLOAD):
    return Upload(upload, at(ms), b"", 1)


def check(part=None, *, row=ROW, ms=1, seen=False, dead=False, upload=None):
    return make_check(row, part or body(), at(ms), upload, seen=seen, dead=dead)


def held(value, *, chosen=True, ms=1):
    return Register(at(ms), value, chosen)


def changes(before, after, row=ROW, chosen=True):
    return checks_on_change(row, held(before, chosen=chosen), after, at(2))


def test_own_bodies_and_unchanged_bodies_cause_no_checks():
    own, remote = body(1, shared=None, staged=0b11111), body(2)
    assert changes(KeyState(), state(own)) == []
    assert changes(state(own), KeyState()) == []
    assert changes(state(remote), state(remote)) == []
    assert changes(KeyState(), state(remote)) == []


@pytest.mark.parametrize("chosen", [True, False])
def test_a_body_that_the_new_state_drops_is_checked_at_all_positions(chosen):
    (found,) = changes(state(body()), state(body(2, shared=None)), chosen=chosen)
    assert found == check(ms=2, seen=chosen)
    assert found.positions == 0b111111


def test_the_check_of_a_part_has_its_upload_and_the_row_of_its_key():
    for row, upload in ((PART_ROW, None), (ROW, UPLOAD)):
        (found,) = changes(state(body(), upload=upload), KeyState(), row=row)
        assert (found.owner, found.upload) == (ROW, UPLOAD)


def test_a_copy_added_to_a_version_later_does_not_belong_to_its_upload():
    """Otherwise it would be garbage before its record names it, because the upload is closed."""
    copy = msgspec.structs.replace(body(2, staged=0), intro=at(2))
    (found,) = changes(state(copy, upload=UPLOAD), KeyState())
    assert found.upload == b""


def test_unreferenced_remote_parts_are_found():
    parts = [body(1), body(2), body(3, shared=None)]
    assert unreferenced_remote_parts(parts, {parts[1].data_id}) == [parts[0]]


def test_a_more_informative_check_has_a_higher_rank():
    checks = [check(ms=0), check(ms=5), check(ms=1, seen=True), check(ms=0, dead=True)]
    assert sorted(checks, key=lambda n: n.rank) == checks


def verdict(found: ReferenceCheck, chosen: Register, *, referred=(), now=2):
    return decide_body(found, chosen, set(referred), now_ms=BORN + now, limits=LIMITS)


ID = body().data_id


def test_a_body_that_is_referred_to_is_kept_when_the_state_is_new_enough():
    assert verdict(check(ms=3), held(state(body()), ms=3), referred=[ID]) is BodyVerdict.KEEP
    assert verdict(check(ms=4), held(state(body()), ms=3), referred=[ID]) is BodyVerdict.LATER
    late = verdict(check(ms=4), held(state(body()), ms=3), referred=[ID], now=105)
    assert late is BodyVerdict.FENCE


def test_a_body_of_a_long_part_list_is_referred_to():
    assert verdict(check(), held(KeyState(), ms=AGE + 9), referred=[ID]) is BodyVerdict.KEEP


@pytest.mark.parametrize(
    ("found", "chosen", "now", "expected"),
    [
        (check(), held(state(removed=[ID])), 2, BodyVerdict.COLLECT),
        (check(seen=True), held(state()), 2, BodyVerdict.COLLECT),
        (check(), held(state()), 2, BodyVerdict.UNNAMED),
        (check(), held(state(), ms=AGE), 2, BodyVerdict.UNNAMED),
        (check(), held(state(), ms=AGE + 1), 2, BodyVerdict.COLLECT),
        (check(), held(state()), AGE + 1, BodyVerdict.FENCE),
        (check(), Register(BALLOT_ZERO, KeyState(), chosen=True), AGE + 1, BodyVerdict.FENCE),
        (check(dead=True), Register(BALLOT_ZERO, KeyState(), chosen=True), 0, BodyVerdict.COLLECT),
    ],
)
def test_a_direct_body_is_collected_when_no_state_can_refer_to_it_any_more(
    found, chosen, now, expected
):
    assert verdict(found, chosen, now=now) is expected


def test_a_possible_part_of_an_open_upload_is_kept_at_any_age():
    """For a shard that was staged but never recorded, it is unknown whether it belongs to an upload."""
    open_before, open_after = state(uploads=[opened(-10)]), state(uploads=[opened(10)])
    assert verdict(check(), held(open_before, ms=AGE + 1), now=AGE + 2) is BodyVerdict.OPEN
    assert verdict(check(), held(open_after, ms=AGE + 1), now=AGE + 2) is BodyVerdict.COLLECT
    assert verdict(check(seen=True), held(open_before)) is BodyVerdict.COLLECT


def test_a_part_is_kept_until_its_upload_is_closed_without_it():
    found = check(row=PART_ROW)
    assert verdict(found, held(state(uploads=[opened()]), ms=AGE + 1)) is BodyVerdict.OPEN
    other = opened(upload=UploadId(b"o" * 16))
    assert verdict(found, held(state(uploads=[other]))) is BodyVerdict.COLLECT
    assert verdict(found, held(state(), ms=0)) is BodyVerdict.FENCE
    assert verdict(found, held(state(body())), referred=[ID]) is BodyVerdict.KEEP
