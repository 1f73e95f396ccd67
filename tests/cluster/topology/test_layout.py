"""The layout document: consistent, versioned, bounded."""

import msgspec
import pytest
from hypothesis import given, strategies as st
from msgspec.structs import replace

from cluster.base.ids import DriveId, NodeId
from cluster.layout.document import Pool
from cluster.layout.encoding import LAYOUT_MAGIC, MAX_LAYOUT_BYTES, decode_layout, encode_layout
from cluster.layout.levels import FeatureLevelError
from cluster.layout.members import NodeEntry
from cluster.layout.partitions import SYSTEM, DriveRef, Partition
from cluster.layout.validation import MAX_SYSTEM_DRIVES, LayoutError, check_layout
from tests.support.topology.layouts import drive, drive_ref, make_layout

LAYOUT = make_layout(3, 4, 2, 1, partitions=2, system=3)
CHANGING = replace(
    LAYOUT,
    epoch=7,
    nodes=(*LAYOUT.nodes, NodeEntry(NodeId(9), "n9:9001", b"f" * 32, "draining")),
    pools=(Pool("first", (0,)), Pool("second", (1,))),
    system_next=(drive_ref(1, 0),),
    system_since=6,
    partitions=(
        Partition(
            0,
            (
                replace(LAYOUT.partitions[0].positions[0], learner=drive_ref(9, 0)),
                replace(
                    LAYOUT.partitions[0].positions[1],
                    voting=False, data_complete=False, since=5, vote_since=5, previous=drive_ref(9, 1),
                ),
                LAYOUT.partitions[0].positions[2],
            ),
            bits=1,
        ),
        LAYOUT.partitions[1],
    ),
)  # fmt: skip


@pytest.mark.parametrize("layout", [LAYOUT, CHANGING, make_layout(1, 6, 4, 2)])
def test_a_layout_round_trips(layout):
    assert decode_layout(encode_layout(layout)) == layout


def test_the_stored_bytes_are_pinned():
    layout = make_layout(1, 1, 1, 0)
    nodes = tuple(replace(node, supported_level=4) for node in layout.nodes)
    layout = replace(layout, nodes=nodes, feature_level=4, formed_level=3)
    start = b"\x01\xc4\x10" + b"c" * 16
    node = b"\x01\xad10.0.0.1:9001\xc4\x00\xa6active\xa0\xa0\xc4\x00\xa0\x04"
    position = b"\xc4\x10" + drive(1000) + b"\x01\xc3\xc3\x01\xc0\xc0\x01\xa0"
    rest = (
        b"\x00\x01\x00\xb1isa_l_rs_cauchy/8\xce\x00\x01\x00\x00\xce\x00\x40\x00\x00"
        b"\x90\x90\x90\x90\x00\x90\x00\xc3\xc0\xc2\xc4\x00\x04"
    )
    fields = (
        start + b"\x91\x9b" + node + b"\xa0\xc2"
        + b"\x91\x97\x00\x91\x9d" + position + b"\xa0\x00\x00\xc2" + b"\xc0\xc3\x00\x00\xc0"
        + rest + b"\x90\x90\x90\x00\xc0\x01"
    )  # fmt: skip
    longer = fields.replace(b"\x9b" + node + b"\xa0\xc2", b"\x9d" + node + b"\xa0\xc2\xc0\x90")
    assert encode_layout(layout) == b"SCLY\x04\xdc\x00\x21" + longer + b"\x90\x90\x90\x03\xa0"
    # Version 1.2 wrote fewer fields, and version 1.1 did not write the level at which the store was formed.
    assert decode_layout(b"SCLY\x04\xdc\x00\x20" + fields + b"\x90\x90\x90\x03") == layout
    with pytest.raises(FeatureLevelError, match="storectl migrate"):
        decode_layout(b"SCLY\x04\xdc\x00\x1c" + fields)


@given(st.data())
def test_damaged_bytes_are_refused_or_decode_to_a_valid_layout(data):
    good = encode_layout(CHANGING)
    at = data.draw(st.integers(0, len(good) - 1))
    damaged = bytearray(good)
    damaged[at] ^= 1 << data.draw(st.integers(0, 7))
    cut = bytes(damaged[: data.draw(st.sampled_from([len(good), at]))])
    try:
        read = decode_layout(cut)
    except LayoutError, FeatureLevelError:
        return
    assert decode_layout(encode_layout(read)) == read


@given(st.binary(max_size=64))
def test_arbitrary_bytes_raise_the_expected_error(junk):
    for prefix in (b"", LAYOUT_MAGIC, LAYOUT_MAGIC + b"\x01", LAYOUT_MAGIC + b"\x01\xdc\x00\x10"):
        with pytest.raises((LayoutError, FeatureLevelError)):
            decode_layout(prefix + junk)


def test_unknown_levels_and_long_documents_are_refused():
    good = encode_layout(LAYOUT)
    with pytest.raises(FeatureLevelError, match="feature level 99"):
        decode_layout(LAYOUT_MAGIC + bytes([99]) + b"whatever that level defines")
    with pytest.raises(LayoutError, match="two feature levels"):
        decode_layout(LAYOUT_MAGIC + b"\x00" + good[5:])
    with pytest.raises(LayoutError, match="limit"):
        decode_layout(bytes(MAX_LAYOUT_BYTES + 1))


def test_a_field_that_a_later_version_appends_is_skipped():
    later = msgspec.msgpack.encode((*msgspec.structs.astuple(LAYOUT), None))
    assert decode_layout(encode_layout(LAYOUT)[:5] + later) == LAYOUT


TWICE = replace(LAYOUT.partitions[1], positions=LAYOUT.partitions[1].positions[:1] * 3)
TOO_MANY = tuple(drive_ref(1, number) for number in range(MAX_SYSTEM_DRIVES + 1))


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"epoch": 0}, "epoch"),
        ({"cluster": b"short"}, "cluster"),
        ({"k": 1, "m": 2}, "code"),
        ({"codec": ""}, "codec"),
        ({"block": 4096}, "blocks of 4096"),
        ({"chunk": 0}, "chunks of 0"),
        ({"partitions": ()}, "0 partitions"),
        ({"partitions": LAYOUT.partitions[::-1]}, "out of order"),
        ({"partitions": LAYOUT.partitions[:1]}, "one of 1 with 1 bits"),
        ({"partitions": LAYOUT.partitions[:1] * 3}, "no power of two"),
        ({"partitions": (replace(LAYOUT.partitions[0], set_id=1, bits=0),)}, "reserved"),
        ({"k": 3}, "positions"),
        ({"partitions": (LAYOUT.partitions[0], TWICE)}, "appear twice"),
        ({"nodes": LAYOUT.nodes[:2]}, "unknown node"),
        ({"nodes": (*LAYOUT.nodes, LAYOUT.nodes[0])}, "twice"),
        ({"system": ()}, "system drives"),
        ({"system": TOO_MANY}, "system drives"),
        ({"system": LAYOUT.system[:1] * 3}, "twice among the system drives"),
        ({"system_set": 0}, "both"),
        ({"system_set": 2, "system": ()}, "system partition 2"),
        ({"system_next": LAYOUT.system[:1]}, "beginning"),
        ({"system_next": TOO_MANY, "system_since": 1}, "number of next"),
        (
            {"system_next": LAYOUT.system[:1], "system_previous": LAYOUT.system, "system_since": 1},
            "at once",
        ),
        (
            {
                "system": (),
                "system_set": 0,
                "system_previous": LAYOUT.system,
                "system_since": 1,
            },
            "previous system drives",
        ),
    ],
)
def test_an_inconsistent_layout_is_refused(changes, why):
    bad = replace(LAYOUT, **changes)
    with pytest.raises(LayoutError, match=why):
        check_layout(bad)
    with pytest.raises(LayoutError):
        encode_layout(bad)


def test_every_drive_is_named_once():
    assert len(LAYOUT.all_drives()) == 6
    assert set(CHANGING.all_drives()) == set(LAYOUT.all_drives()) | {
        drive_ref(9, 0),
        drive_ref(9, 1),
    }
    assert CHANGING.system_drives == LAYOUT.system
    assert not CHANGING.partitions[0].positions[1].data_complete
    assert LAYOUT.system_set == SYSTEM
    assert DriveRef(DriveId(drive(1000)), NodeId(1)) in LAYOUT.system_drives
