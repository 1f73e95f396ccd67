"""Valid frames survive any fragmentation, and invalid ones raise a single kind of error."""

import random

import pytest
from hypothesis import given, strategies as st

from cluster.rpc.framing import MAX_MESSAGE, FrameReader, FramingError, frame_message
from cluster.rpc.replay import MAX_STARTS, WINDOW, ReplayGuard


def cut(data, rng):
    while data:
        count = rng.randint(1, len(data))
        yield data[:count]
        data = data[count:]


@given(
    st.lists(st.tuples(st.binary(max_size=300), st.lists(st.binary(max_size=50))), max_size=10),
    st.randoms(use_true_random=True),
)
def test_messages_and_bodies_arrive_in_order_however_the_stream_is_cut(sent, rng):
    pieces = cut(b"".join(frame_message(one) + b"".join(body) for one, body in sent), rng)
    reader = FrameReader()
    for message, body in sent:
        while (found := reader.take_message()) is None:
            reader.feed(next(pieces))
        blocks = [memoryview(bytearray(len(block))) for block in body]
        unfilled = blocks[::-1]
        while not reader.take_body(unfilled):
            reader.feed(next(pieces))
        assert (found, blocks) == (message, body)


@pytest.mark.parametrize(
    "header", [b"\x02" + bytes(4), b"\x01" + (MAX_MESSAGE + 1).to_bytes(4, "big")]
)
def test_a_frame_that_is_not_allowed_is_refused_by_its_header(header):
    reader = FrameReader()
    reader.feed(header)
    with pytest.raises(FramingError):
        reader.take_message()


def test_a_window_of_sequence_numbers_detects_duplicate_rpcs():
    guard = ReplayGuard()
    assert [guard.is_new(1, n) for n in (0, 2, 1, 2, 0, 3)] == [
        True,
        True,
        True,
        False,
        False,
        True,
    ]
    assert guard.is_new(2, 0)
    assert guard.is_new(1, WINDOW + 3)
    assert not guard.is_new(1, 3)  # too old to tell
    assert guard.is_new(1, 4)


@given(st.lists(st.integers(0, 3 * WINDOW), max_size=200))
def test_no_rpc_is_accepted_twice(numbers):
    guard, seen = ReplayGuard(), set()
    for number in numbers:
        new = guard.is_new(7, number)
        assert not (new and number in seen)
        if number > max(seen, default=-1) - WINDOW and number not in seen:
            assert new
        seen.add(number)


def test_a_peer_that_keeps_restarting_costs_bounded_memory():
    guard = ReplayGuard()
    rng = random.Random(1)
    for _ in range(2 * MAX_STARTS):
        assert guard.is_new(rng.getrandbits(63), 5)
    assert len(guard._starts) == MAX_STARTS


def test_a_number_far_below_the_highest_is_refused_at_no_cost():
    """The bitmap has a window's bits, whatever numbers a peer sends."""
    guard = ReplayGuard()
    assert guard.is_new(1, (1 << 63) - 1)
    assert not guard.is_new(1, 0)
    assert guard.is_new(1, (1 << 63) - WINDOW)
    assert not guard.is_new(1, (1 << 63) - WINDOW - 1)
