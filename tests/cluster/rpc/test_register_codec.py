"""Register messages arrive unchanged, in pinned bytes. All other bytes raise one error."""

import hashlib

import msgspec
import pytest
from hypothesis import given, strategies as st

from cluster.base.clock import BALLOT_ZERO, MAX_HLC, MAX_LOGICAL, Ballot
from cluster.base.ids import BucketId, RowKey
from cluster.base.wire import StrictCodec, WireError
from cluster.drives.drive import DriveState
from cluster.erasure.shard_format import DIGEST_BYTES
from cluster.layout.document import BLOCK_BYTES
from cluster.register import messages
from cluster.register.anti_entropy import (
    BucketFence,
    DropFences,
    DropHints,
    DropUnneeded,
    GetBallots,
    HeldBallots,
    Install,
    ListHints,
    ListMissing,
    ListRows,
    MissingRow,
    MissingRows,
    Purge,
    RaiseFloor,
    RowAt,
    RowKind,
    RowPage,
    Sync,
    SyncPage,
    SyncRow,
)
from cluster.register.fields import MAX_ROW
from cluster.register.messages import (
    CHOSEN,
    LIVE,
    Accept,
    Fence,
    Learn,
    Nack,
    Page,
    Prepare,
    Promise,
    Query,
    ReadBody,
    Scan,
    ScanRow,
)
from cluster.register.records import (
    BodyId,
    KeyState,
    Register,
)
from cluster.rpc import messages as rpc
from cluster.rpc.register_codec import check_row_keys, fit_bounds, fit_page
from s3.bodies.decoding import MAX_PUT_BYTES
from tests.support.rpc.samples import (
    HEADER,
    LOW,
    PART,
    REPLIES,
    REQUESTS,
    ROW,
    STATE,
    VERSION,
)

request_codec = StrictCodec(messages.Request, 1 << 20)
reply_codec = StrictCodec(messages.Reply, 1 << 20)


def there_and_back(message):
    codec = request_codec if isinstance(message, messages.Request) else reply_codec
    received = codec.decode(codec.encode(fit_bounds(message)))
    check_row_keys(received)
    return received


def fields(message):
    """Accept and Install compare by identity, and every sequence arrives as a list."""
    values = msgspec.structs.astuple(message)
    return type(message), [list(value) if type(value) is tuple else value for value in values]


@pytest.mark.parametrize("message", REQUESTS + REPLIES, ids=lambda m: type(m).__name__)
def test_messages_round_trip(message):
    assert fields(there_and_back(message)) == fields(message)


def test_every_message_has_a_number_and_its_bytes_are_pinned():
    """A failure means a change of format, which must be one that docs/formats/changes.md allows."""
    assert {type(m) for m in REQUESTS} == set(messages.Request.__args__)
    assert {type(m) for m in REPLIES} == set(messages.Reply.__args__)
    stream = b"".join(request_codec.encode(m) for m in REQUESTS)
    stream += b"".join(reply_codec.encode(m) for m in REPLIES)
    assert hashlib.blake2b(stream, digest_size=8).hexdigest() == "5728399559919cfc"


def damaged_ballots():
    for bad in (
        Ballot(-1, 0, 0),
        Ballot(MAX_HLC + 1, 0, 0),
        Ballot(0, MAX_LOGICAL + 1, 0),
        Ballot(0, 0, -1),
    ):
        yield Prepare(row=ROW, ballot=bad, epoch=1, bucket_epoch=1)
        yield Learn(row=ROW, ballot=bad)
        version = msgspec.structs.replace(VERSION, version_ballot=bad)
        part = msgspec.structs.replace(VERSION, parts=(msgspec.structs.replace(PART, intro=bad),))
        for state in (KeyState(versions=(version,)), KeyState(versions=(part,))):
            yield Accept(
                row=ROW, ballot=LOW, epoch=1, bucket_epoch=1, base=BALLOT_ZERO, state=state
            )
            yield Install(row=ROW, ballot=LOW, epoch=1, version=1, state=state, chosen=True)
        yield Install(row=ROW, ballot=bad, epoch=1, version=1, state=STATE, chosen=True)
        yield GetBallots(rows=[RowAt(ROW, LOW), RowAt(ROW, bad)], epoch=1)
        yield Purge(rows=[RowAt(ROW, bad)], epoch=1)
        yield RaiseFloor(floor=bad, epoch=1)
        yield HeldBallots([None, bad], 1)
        yield MissingRows([MissingRow(ROW, bad)], 1)
        yield RowPage([RowAt(ROW, bad)], None)
        yield DropHints(position=0, places=1, rows=[RowAt(ROW, bad)], epoch=1)
        yield SyncPage([], None, bad, 9, [])
        yield Nack(bad)
        yield Promise(Register(ballot=bad))


@pytest.mark.parametrize("message", list(damaged_ballots()))
def test_invalid_ballot_numbers_are_refused(message):
    with pytest.raises(WireError):
        there_and_back(message)


@pytest.mark.parametrize(
    "row",
    [
        ScanRow(ROW, b"short", 0, b""),
        ScanRow(ROW, LOW.pack() + b"x", 0, b""),
        ScanRow(RowKey(bytes(2000)), None, 0, b""),
    ],
)
def test_an_invalid_row_in_a_page_is_refused(row):
    with pytest.raises(WireError):
        there_and_back(Page([row], None))


@pytest.mark.parametrize(
    "message",
    [
        Query(row=RowKey(bytes(MAX_ROW + 1)), epoch=1, bucket_epoch=1),
        Query(row=ROW, epoch=-2, bucket_epoch=1),
        Query(row=RowKey(b"b" * 16), epoch=1, bucket_epoch=1),
        Query(row=RowKey(b"b" * 16 + b"x"), epoch=1, bucket_epoch=1),
        Query(row=RowKey(b"b" * 16 + b"p" + b"u" * 17), epoch=1, bucket_epoch=1),
        ReadBody(row=ROW, body=BodyId(b"short"), epoch=1),
        Scan(start=ROW, stop=None, limit=0, epoch=1, bucket_epoch=1),
        Scan(start=ROW, stop=None, limit=1_000_000, epoch=1, bucket_epoch=1),
        Fence(bucket=BucketId(b""), bucket_epoch=1),
        GetBallots(rows=[RowAt(RowKey(b"b" * 17), LOW)], epoch=1),
        Purge(rows=[RowAt(ROW, LOW)] * 1025, epoch=1),
        Sync(start=ROW, stop=None, limit=0, max_bytes=1, epoch=1),
        Sync(start=ROW, stop=None, limit=1, max_bytes=0, epoch=1),
        Sync(start=ROW, stop=None, limit=1, max_bytes=1 << 30, epoch=1),
        ListMissing(limit=-1, epoch=1),
        ListHints(position=32, after=ROW, stop=None, limit=1, epoch=1),
        ListHints(position=0, after=ROW, stop=None, limit=0, epoch=1),
        DropHints(position=-1, places=1, rows=[], epoch=1),
        DropHints(position=0, places=33, rows=[], epoch=1),
        DropHints(position=0, places=1, rows=[RowAt(RowKey(b"b"), LOW)], epoch=1),
        ListRows(kind=RowKind.CHOSEN, start=ROW, stop=None, limit=0, epoch=1),
        DropUnneeded(rows=[RowAt(RowKey(b"b"), LOW)], epoch=1),
        DropUnneeded(rows=[RowAt(ROW, LOW)] * 1025, epoch=1),
        RowPage([RowAt(RowKey(b"b"), LOW)], None),
        MissingRows([MissingRow(RowKey(b"b"), None)], 1),
        SyncPage([SyncRow(RowKey(b"b"), None, 0, b"", {})], None, LOW, 9, []),
        SyncPage([SyncRow(ROW, b"short", 0, b"", {})], None, LOW, 9, []),
        SyncPage([SyncRow(ROW, None, 0, b"", {BodyId(b"short"): b""})], None, LOW, 9, []),
        SyncPage([], None, LOW, 9, [BucketFence(BucketId(b"short"), 1, False)]),
        DropFences(buckets=[BucketId(b"short")], era=1, epoch=1),
        ListRows(kind=RowKind.TOMBSTONE, start=ROW, stop=None, before_ms=-1, limit=1, epoch=1),
        ListRows(
            kind=RowKind.TOMBSTONE, start=ROW, stop=None, before_ms=MAX_HLC + 1, limit=1, epoch=1
        ),
    ],
    ids=str,
)
def test_fields_out_of_bounds_are_refused(message):
    with pytest.raises(WireError):
        there_and_back(message)


WHOLE = [
    rpc.REQUESTS.encode(
        rpc.RequestMessage(
            HEADER,
            rpc.Submit(tuple(rpc.RegisterCall(((b"d" * 16, 0),), m) for m in REQUESTS)),
        )
    ),
    rpc.REPLIES.encode(
        rpc.ReplyMessage(HEADER, rpc.Answers(tuple(rpc.Answer(0, None, m) for m in REPLIES)))
    ),
]


def read_untrusted(data):
    for codec in (rpc.REQUESTS, rpc.REPLIES, rpc.STAGES):
        try:
            message = codec.decode(data)
            if codec is rpc.REQUESTS and isinstance(message.request, rpc.Submit):
                for operation in message.request.operations:
                    check_row_keys(operation.request)
            if codec is rpc.REPLIES and isinstance(message.reply, rpc.Answers):
                for answer in message.reply.answers:
                    check_row_keys(answer.reply)
        except WireError:
            pass


@given(st.binary(max_size=200))
def test_arbitrary_bytes_decode_to_a_message_or_raise_the_expected_error(data):
    read_untrusted(data)


@given(st.sampled_from(WHOLE), st.data())
def test_damaged_messages_decode_or_raise_the_expected_error(whole, data):
    damaged = bytearray(whole)
    for _ in range(data.draw(st.integers(1, 3))):
        damaged[data.draw(st.integers(0, len(damaged) - 1))] = data.draw(st.integers(0, 255))
    read_untrusted(bytes(damaged))
    read_untrusted(whole[: data.draw(st.integers(0, len(whole)))])


def test_a_shard_at_a_position_that_its_code_does_not_have_is_refused():
    shard = rpc.ShardName(b"d" * 16, ROW, position=6, k=4, m=2, block=65536, codec="c/8")
    with pytest.raises(WireError):
        _ = shard.header
    assert msgspec.structs.replace(shard, position=5).header.position == 5


def test_a_message_over_its_cap_is_not_decoded():
    with pytest.raises(WireError):
        StrictCodec(bytes, 10).decode(msgspec.msgpack.encode(bytes(10)))


def test_an_oversized_page_is_shortened():
    rows = [
        ScanRow(RowKey(ROW + bytes([i])), LOW.pack(), CHOSEN | LIVE, bytes(1000)) for i in range(10)
    ]
    page = Page(rows, None)
    assert fit_page(page, 100_000) is page
    cut = fit_page(page, 3500)
    assert list(cut.rows) == rows[:3]
    assert cut.next == rows[3].row
    assert len(fit_page(page, 1).rows) == 1


@given(st.binary(max_size=3), st.binary(min_size=1, max_size=3), st.binary(max_size=2))
def test_a_bound_that_is_longer_than_any_row_is_sent_as_an_equivalent_one(middle, tail, other):
    stem = ROW.ljust(MAX_ROW - 2, b"k")
    bound = RowKey((stem + middle).ljust(MAX_ROW, b"\xff") + tail)
    scan = there_and_back(Scan(start=bound, stop=bound, limit=1, epoch=1, bucket_epoch=1))
    page = there_and_back(SyncPage([], bound, LOW, 9, []))
    assert scan.start == scan.stop == page.next
    for row in (stem + other, bound[:MAX_ROW]):
        assert (row < scan.start) == (row < bound)


def test_the_digests_of_the_largest_body_with_one_data_shard_fit_into_an_rpc():
    digests = bytes(DIGEST_BYTES * (MAX_PUT_BYTES + (100 << 20)) // BLOCK_BYTES)  # with encryption
    close = rpc.StageClose(digests)
    assert rpc.STAGES.decode(rpc.STAGES.encode(close)) == close
    reply = rpc.ReplyMessage(HEADER, rpc.Digests(DriveState.ACTIVE, digests))
    assert rpc.REPLIES.decode(rpc.REPLIES.encode(reply)) == reply
