"""Preconditions and mutations as a table, and the acceptor's rules one by one."""

import pytest
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot, HybridClock, floor_at
from cluster.base.ids import DataId, UploadId
from cluster.register.acceptor import (
    CORRUPT,
    PROMISED_BYTES,
    Acceptor,
    Control,
    GivePromise,
    WriteRow,
)
from cluster.register.age_rule import Limits, is_collectable
from cluster.register.keys import (
    end_of_prefix,
    object_key,
    object_row,
    system_row,
)
from cluster.register.messages import (
    Accept,
    Accepted,
    Expired,
    Fence,
    Learn,
    Nack,
    NeedBodies,
    NotVoting,
    Prepare,
    StaleBucket,
    StaleEpoch,
)
from cluster.register.mutations import (
    AbortUpload,
    Absent,
    AttributesAre,
    CompleteUpload,
    DeleteVersion,
    ETagIn,
    ETagNotIn,
    HeadIs,
    ModifiedAt,
    OpenUpload,
    Present,
    PutVersion,
    ReplacePart,
    SizeIs,
    Unchanged,
    UploadOpen,
    apply_mutation,
    check_preconditions,
    removed_data,
)  # fmt: skip
from cluster.register.records import (
    BOTTOM,
    EMPTY,
    Applied,
    BodyId,
    BodyRef,
    KeyState,
    Part,
    Register,
    Upload,
    decode_state,
    encode_state,
)  # fmt: skip
from tests.support.register.samples import BUCKET, ROW, attrs_replace, version

B1, B2, B3 = (Ballot(n * 1000, 0, 7) for n in (1, 2, 3))
UPLOAD = UploadId(b"u" * 16)


def data_id(ms, tail=b"0"):
    return DataId(ms.to_bytes(6, "big") + tail * 10)


def part(data, **changes):
    base = Part(
        number=1, size=1, etag="p", attributes=b"", data_id=data, intro=BALLOT_ZERO, codec="c",
        reserved=0, k=4, m=2, block=1,
        staged=0b111111, digest_root=b"",
    )  # fmt: skip
    return attrs_replace(base, **changes)


LIVE = KeyState(versions=(version("live", version_ballot=B1),))
MARKED = KeyState(versions=(version("gone", delete_marker=True, version_ballot=B1),))
OPEN = KeyState(uploads=(Upload(upload_id=UPLOAD, created=B1, attributes=b"", mtime_ms=1),))


@pytest.mark.parametrize(
    ("condition", "base", "reason"),
    [
        (Absent(), EMPTY, None),
        (Absent(), MARKED, None),
        (Absent(), LIVE, "exists"),
        (Present(), LIVE, None),
        (Present(), MARKED, "absent"),
        (ETagIn(etags=("x", "live")), LIVE, None),
        (ETagIn(etags=("x",)), LIVE, "mismatch"),
        (ETagIn(etags=("gone",)), MARKED, "absent"),
        (ETagNotIn(etags=("x",)), LIVE, None),
        (ETagNotIn(etags=("x", "live")), LIVE, "mismatch"),
        (ETagNotIn(etags=("gone",)), MARKED, None),
        (SizeIs(size=LIVE.versions[0].size), LIVE, None),
        (SizeIs(size=77), LIVE, "mismatch"),
        (SizeIs(size=77), EMPTY, "absent"),
        (ModifiedAt(second=LIVE.versions[0].mtime_ms // 1000), LIVE, None),
        (ModifiedAt(second=77), LIVE, "mismatch"),
        (ModifiedAt(second=77), MARKED, "absent"),
        (AttributesAre(version_ballot=B1, attributes=LIVE.versions[0].attributes), LIVE, None),
        (AttributesAre(version_ballot=B1, attributes=b"other"), LIVE, "changed"),
        (AttributesAre(version_ballot=B2, attributes=LIVE.versions[0].attributes), LIVE, "changed"),
        (HeadIs(version_ballot=B1), LIVE, None),
        (HeadIs(version_ballot=B2), LIVE, "changed"),
        (HeadIs(version_ballot=None), EMPTY, None),
        (UploadOpen(upload_id=UPLOAD), OPEN, None),
        (UploadOpen(upload_id=UPLOAD), EMPTY, "no-upload"),
    ],
)
def test_preconditions(condition, base, reason):
    refusal = check_preconditions((condition,), base)
    assert (refusal.reason if refusal else None) == reason


def test_put_replaces_the_version_sets_its_ballot_and_clamps_the_time():
    new = apply_mutation(
        PutVersion(version=version("n", mtime_ms=1, parts=(part(data_id(1)),))), LIVE, B2
    )
    assert [v.etag for v in new.versions] == ["n"]
    assert new.live.version_ballot == B2
    assert new.live.parts[0].intro == B2
    assert new.live.mtime_ms == 5


def test_deleting_an_absent_key_changes_nothing():
    assert isinstance(apply_mutation(DeleteVersion(), OPEN, B2), Unchanged)
    assert apply_mutation(DeleteVersion(), LIVE, B2).is_tombstone


def test_an_upload_is_opened_completed_and_remembered():
    opened = apply_mutation(OpenUpload(upload=OPEN.uploads[0]), LIVE, B2)
    assert opened.uploads[0].created == B2
    assert opened.live is not None
    whole = version("whole", parts=(part(data_id(1), intro=B1),), upload_id=UPLOAD)
    done = apply_mutation(CompleteUpload(upload_id=UPLOAD, version=whole), opened, B3)
    assert not done.uploads
    assert done.live.parts[0].intro == B1
    assert done.done[-1].upload_id == UPLOAD
    assert apply_mutation(AbortUpload(upload_id=UPLOAD), opened, B3).uploads == ()
    assert removed_data(done, EMPTY) == (data_id(1),)


def test_states_survive_their_encoding():
    state = apply_mutation(
        CompleteUpload(upload_id=UPLOAD, version=version("w", parts=(part(data_id(1)),))), OPEN, B2
    )
    assert decode_state(encode_state(state)) == state


def test_row_names_are_split_into_their_parts():
    assert object_key(ROW) == b"k"
    assert system_row(b"a") < ROW
    assert end_of_prefix(b"a\xff") == b"b"
    assert end_of_prefix(b"\xff") is None


# -- the acceptor


def acceptor(**control):
    return Acceptor(Control(**control), position=1, limits=Limits(op_ttl_ms=500, max_put_ms=2000))


def prepare(ballot, **changes):
    return replace(Prepare(row=ROW, ballot=ballot, epoch=1, bucket_epoch=1), **changes)


def accept(ballot, state=LIVE, **changes):
    return replace(
        Accept(row=ROW, ballot=ballot, epoch=1, bucket_epoch=1, base=BALLOT_ZERO, state=state),
        **changes,
    )


def test_a_promise_refuses_older_ballots():
    a = acceptor()
    assert a.prepare(prepare(B2), BOTTOM).ceiling_ms == 3000
    assert a.prepare(prepare(B2), BOTTOM) == Nack(B2)
    assert a.prepare(prepare(B1), BOTTOM) == Nack(B2)
    assert a.accept(accept(B1), BOTTOM, ()) == Nack(B2)
    assert isinstance(a.accept(accept(B2), BOTTOM, ()), WriteRow)


def test_the_ceiling_keeps_promises_over_a_restart():
    a = acceptor()
    a.prepare(prepare(B2), BOTTOM)
    again = Acceptor(a.control, position=1)
    assert isinstance(again.prepare(prepare(B2), BOTTOM), Nack)
    assert isinstance(again.accept(accept(B2), BOTTOM, ()), Nack)
    assert isinstance(again.prepare(prepare(Ballot(3001, 0, 1)), BOTTOM), GivePromise)


def test_forgotten_promises_are_covered_by_a_floor():
    a = Acceptor(Control(), position=0, limits=Limits(promises_kept=1))
    a.prepare(prepare(B2), BOTTOM)
    a.prepare(prepare(B1, row=object_row(BUCKET, b"other")), BOTTOM)
    assert isinstance(a.accept(accept(B1), BOTTOM, ()), Nack)


def test_promises_for_long_keys_are_evicted_by_their_size():
    a, unknown = acceptor(), prepare(B1, row=object_row(BUCKET, b"unknown"))
    for number in range(PROMISED_BYTES // 1000):
        if number == 1000:  # until one is forgotten, no floor refuses a lower ballot
            assert isinstance(a.prepare(unknown, BOTTOM), GivePromise)
        a.prepare(prepare(B2, row=object_row(BUCKET, b"%01000d" % number)), BOTTOM)
    assert isinstance(a.prepare(prepare(B1, row=object_row(BUCKET, b"new")), BOTTOM), Nack)


def test_a_duplicate_accept_leaves_the_chosen_flag_alone():
    held = Register(ballot=B2, state=LIVE, chosen=True)
    assert isinstance(acceptor().accept(accept(B2), held, ()), Accepted)


def test_other_epochs_and_fenced_buckets_are_refused():
    a = acceptor()
    assert a.prepare(prepare(B1, epoch=2), BOTTOM) == StaleEpoch(1)
    assert a.fence(Fence(bucket=BUCKET, bucket_epoch=2))
    assert not a.fence(Fence(bucket=BUCKET, bucket_epoch=2))
    assert a.prepare(prepare(B1), BOTTOM) == StaleBucket(2)
    assert a.accept(accept(B1), BOTTOM, ()) == StaleBucket(2)
    assert isinstance(a.prepare(prepare(B1, bucket_epoch=2), BOTTOM), GivePromise)


def test_the_age_rule():
    a = acceptor()
    old = KeyState(versions=(version(version_ballot=B2, op_hlc=1499),))
    assert isinstance(a.accept(accept(B2, old), BOTTOM, ()), Expired)
    fresh = KeyState(
        versions=(version(version_ballot=B2, op_hlc=1500, parts=(part(data_id(0), intro=B2),)),)
    )
    assert isinstance(a.accept(accept(B2, fresh), BOTTOM, ()), WriteRow)
    stale_data = KeyState(
        versions=(version(version_ballot=B3, op_hlc=2900, parts=(part(data_id(0), intro=B3),)),)
    )
    assert isinstance(a.accept(accept(B3, stale_data), BOTTOM, ()), Expired)


def test_missing_bodies_are_requested_and_missing_shards_are_queued_for_repair():
    a = acceptor()
    body = BodyRef(id=BodyId(b"i" * 16), size=1, digest=b"")
    state = KeyState(versions=(version(version_ballot=B2, op_hlc=2000, body=body),))
    assert isinstance(a.accept(accept(B2, state), BOTTOM, ()), NeedBodies)
    assert isinstance(a.accept(accept(B2, state), BOTTOM, (body.id,)), WriteRow)
    unstaged = KeyState(
        versions=(
            version(
                version_ballot=B3,
                op_hlc=3000,
                parts=(part(data_id(2999), intro=B3, staged=0b111101),),
            ),
        )
    )
    assert len(a.accept(accept(B3, unstaged), BOTTOM, ()).repair) == 1


def test_a_corrupt_row_gives_no_vote_and_is_repaired_at_a_higher_ballot():
    a = acceptor(ceiling_ms=1500)
    assert isinstance(a.prepare(prepare(B2), CORRUPT), NotVoting)
    assert isinstance(a.accept(accept(Ballot(1500, 0, 1)), CORRUPT, ()), NotVoting)
    assert isinstance(a.accept(accept(B2), CORRUPT, ()), WriteRow)


def test_learning_marks_only_the_ballot_that_is_held():
    a = acceptor()
    held = Register(ballot=B2, state=LIVE)
    assert a.learn(Learn(row=ROW, ballot=B2), held).register.chosen
    assert a.learn(Learn(row=ROW, ballot=B3), held) is None
    assert a.misses(Learn(row=ROW, ballot=B3), held)
    assert a.learn(Learn(row=ROW, ballot=B2), attrs_replace(held, chosen=True)) is None


def test_which_data_is_collectable():
    limits = Limits(op_ttl_ms=500, max_put_ms=2000)
    used, gone = data_id(1), data_id(1000)
    ring = (Applied(op_id=b"o" * 16, ballot=B2, removed=(gone,)),)
    chosen = Register(
        ballot=B2, state=KeyState(versions=(version(parts=(part(used),)),), ring=ring), chosen=True
    )
    assert not is_collectable(chosen, used, seen_chosen=True, limits=limits)
    assert is_collectable(chosen, gone, seen_chosen=False, limits=limits)
    assert is_collectable(chosen, data_id(1500), seen_chosen=True, limits=limits)
    assert not is_collectable(chosen, data_id(1500), seen_chosen=False, limits=limits)
    late = attrs_replace(chosen, ballot=Ballot(9000, 0, 1))
    assert is_collectable(late, data_id(1500), seen_chosen=False, limits=limits)


def test_the_clock_is_monotonic():
    wall = [5000]
    clock = HybridClock(lambda: wall[0], 7)
    first = clock.tick()
    wall[0] = 10
    second = clock.tick()
    clock.advance_past(Ballot(9000, 3, 1))
    assert first < second < clock.tick()
    assert clock.tick() > Ballot(9000, 3, 1)
    assert Ballot.unpack(first.pack()) == first
    assert (first.pack() < second.pack()) == (first < second)
    assert floor_at(5000) > first


def test_the_clock_keeps_advancing_after_a_ballot_from_the_future():
    now = [5000]
    clock = HybridClock(lambda: now[0], 7)
    clock.advance_past(Ballot(10**12, 0, 1))
    now[0] += 60_000
    assert clock.tick().hlc == pytest.approx(10**12 + 60_000, abs=1)


def test_two_clocks_do_not_push_each_other_ahead():
    now = [5000.0]  # their milliseconds begin at different moments
    one, other = HybridClock(lambda: int(now[0]), 1), HybridClock(lambda: int(now[0] + 0.5), 2)
    for _ in range(4000):
        now[0] += 0.25
        one.advance_past(other.tick())
        other.advance_past(one.tick())
    assert one.tick().hlc <= now[0] + 1


@pytest.mark.parametrize(
    ("changes", "is_replaced"),
    [
        ({}, True),
        ({"version_ballot": B2}, False),  # the object was overwritten
        ({"old": data_id(7)}, False),  # another node has recoded it
        ({"until_ms": B3.hlc - 1}, False),  # the copy may have been collected
    ],
)
def test_a_part_is_replaced_by_its_copy_and_nothing_else_changes(changes, is_replaced):
    stored = version(version_ballot=B1, parts=(part(data_id(1)), part(data_id(2))))
    copy = part(data_id(3), k=2, m=1)
    mutation = ReplacePart(version_ballot=B1, old=data_id(1), copy=copy, until_ms=B3.hlc)
    after = apply_mutation(replace(mutation, **changes), KeyState(versions=(stored,)), B3)
    recoded = replace(stored, parts=(replace(copy, intro=B3), stored.parts[1]))
    assert after == (KeyState(versions=(recoded,)) if is_replaced else Unchanged())
