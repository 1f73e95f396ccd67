"""Stored records are decoded as they were encoded, and damaged ones are refused."""

import msgspec
import pytest
from hypothesis import given, strategies as st

from cluster.base.clock import MAX_HLC, MAX_LOGICAL, MAX_PROPOSER, Ballot
from cluster.base.ids import BucketId, UploadId
from cluster.engine.index.rows import pack_bodies, unpack_bodies
from cluster.register.keys import (
    bucket_of,
    end_of_prefix,
    is_object,
    is_part,
    object_key,
    object_row,
    owner_row,
    part_row,
)
from cluster.register.records import (
    Applied,
    BodyRef,
    CompletedUpload,
    KeyState,
    Part,
    Upload,
    Version,
    decode_parts,
    decode_state,
    encode_parts,
    encode_state,
)

BUCKET = BucketId(b"b" * 16)
UPLOAD = UploadId(b"u" * 16)
NUMBERS = st.integers(0, 2**40)
IDS = st.binary(min_size=16, max_size=16)
TEXT = st.text(max_size=6)
BYTES = st.binary(max_size=6)
BALLOTS = st.builds(
    Ballot, *(st.integers(0, most) for most in (MAX_HLC, MAX_LOGICAL, MAX_PROPOSER))
)
PARTS = st.builds(
    Part, number=NUMBERS, size=NUMBERS, etag=TEXT, attributes=BYTES, data_id=IDS, intro=BALLOTS,
    codec=TEXT, reserved=NUMBERS, k=NUMBERS, m=NUMBERS, block=NUMBERS, staged=NUMBERS, digest_root=IDS,
)  # fmt: skip
BODIES = st.builds(BodyRef, id=IDS, size=NUMBERS, digest=IDS, count=NUMBERS)
VERSIONS = st.builds(
    Version, version_id=st.none() | BYTES, delete_marker=st.booleans(), version_ballot=BALLOTS, op_hlc=NUMBERS,
    size=NUMBERS, etag=TEXT, attributes=BYTES, mtime_ms=NUMBERS, body=st.none() | BODIES,
    parts=st.lists(PARTS, max_size=2).map(tuple), upload_id=st.none() | IDS,
)  # fmt: skip
UPLOADS = st.builds(Upload, upload_id=IDS, created=BALLOTS, attributes=BYTES, mtime_ms=NUMBERS)
STATES = st.builds(
    KeyState,
    versions=st.lists(VERSIONS, max_size=2).map(tuple),
    uploads=st.lists(UPLOADS, max_size=2).map(tuple),
    done=st.lists(
        st.builds(CompletedUpload, upload_id=IDS, version_ballot=BALLOTS, etag=TEXT), max_size=2
    ).map(tuple),
    ring=st.lists(
        st.builds(Applied, op_id=IDS, ballot=BALLOTS, removed=st.lists(IDS, max_size=2).map(tuple)),
        max_size=2,
    ).map(tuple),
)


@given(STATES)
def test_a_state_round_trips(state):
    assert decode_state(encode_state(state)) == state


@given(st.lists(PARTS, max_size=3).map(tuple))
def test_a_part_list_round_trips(parts):
    assert decode_parts(encode_parts(parts)) == parts


@pytest.mark.parametrize(
    ("decode", "encode", "records"),
    [
        (decode_state, encode_state, STATES),
        (decode_parts, encode_parts, st.lists(PARTS, max_size=3).map(tuple)),
    ],
)
@given(data=st.data())
def test_damaged_bytes_are_refused_or_decode_to_a_valid_record(decode, encode, records, data):
    good = encode(data.draw(records))
    at = data.draw(st.integers(0, len(good) - 1))
    cut = data.draw(st.integers(0, len(good)))
    flipped = good[:at] + bytes([good[at] ^ data.draw(st.integers(1, 255))]) + good[at + 1 :]
    for damaged in (flipped, good[:cut], data.draw(st.binary(max_size=80))):
        try:
            found = decode(damaged)
        except msgspec.DecodeError:
            continue
        assert decode(encode(found)) == found


@given(st.dictionaries(IDS, NUMBERS, max_size=5))
def test_body_ids_round_trip(bodies):
    assert unpack_bodies(pack_bodies(bodies.items())) == bodies


@given(st.binary(max_size=40), st.integers(0, 10_000))
def test_row_names_can_be_parsed(key, number):
    row, part = object_row(BUCKET, key), part_row(BUCKET, UPLOAD, number, key)
    assert is_object(row)
    assert is_part(part)
    assert object_key(row) == key
    assert bucket_of(row) == bucket_of(part) == BUCKET
    assert owner_row(part) == owner_row(row) == row


@given(st.binary(max_size=20), st.binary(max_size=5), st.binary(max_size=20))
def test_the_successor_of_a_prefix_is_the_upper_bound_of_exactly_its_keys(prefix, more, other):
    after = end_of_prefix(prefix)
    assert after is None or prefix + more < after
    if not other.startswith(prefix) and other > prefix:
        assert after is not None
        assert other >= after
