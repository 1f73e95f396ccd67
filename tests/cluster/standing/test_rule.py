"""The rule that decides whether a drive is believed (I42)."""

from itertools import permutations

import pytest
from msgspec.structs import replace

from cluster.drives.drive import CommitWatermark
from cluster.engine.index.group_commit import describe_rollback
from cluster.standing import rule
from cluster.standing.rule import (
    DriveHistory,
    Fate,
    FateCause,
    Standing,
    choose_layout,
    judge,
    merge,
    read_endings,
)
from cluster.topology.changes.forced_recovery import Survivors, plan_recovery
from tests.support.topology.layouts import make_layout

MIRROR = make_layout(1, 2, 1, 1)
A, B = (ref.drive for ref in MIRROR.all_drives())
C = b"c" * 16
DRIVES = {"a": A, "b": B, "c": C}
GIVEN_UP, LEFT = Fate(1, FateCause.GIVEN_UP), Fate(1, FateCause.LEFT)
MARKED, BACK = Fate(1, FateCause.LOST_COMMITS), Fate(2, FateCause.TAKEN_BACK)
ROLLED_BACK, ENDED, RIVAL = Standing


def holds(**entries):
    """A number is a watermark."""
    named = {DRIVES[name]: entry for name, entry in entries.items()}
    fates = {drive: entry for drive, entry in named.items() if isinstance(entry, Fate)}
    watermarks = {drive: CommitWatermark(1, named[drive]) for drive in named.keys() - fates}
    return rule.Testimony(watermarks, fates)


# What the state directory and the drives hold, and the verdict on A, whose history ends with commit 10.
CASES = {
    "no witness": (holds(), {}, None),
    "all have seen its last commit": (holds(a=10), {B: holds(a=10)}, None),
    "the witnesses are behind": (holds(a=3), {B: holds(a=7)}, None),
    "the state directory is ahead": (holds(a=11), {B: holds(a=10)}, ROLLED_BACK),
    "a drive is ahead": (holds(a=10), {B: holds(a=11)}, ROLLED_BACK),
    "one of several is ahead": (holds(), {B: holds(a=10), C: holds(a=11)}, ROLLED_BACK),
    "another drive is behind": (holds(b=99), {C: holds(b=99)}, None),
    "only an ended drive is ahead": (holds(b=GIVEN_UP), {B: holds(a=11)}, None),
    "that drive has been told since": (holds(), {B: holds(a=11, b=GIVEN_UP)}, ROLLED_BACK),
    "it has itself ended that drive": (holds(), {A: holds(b=GIVEN_UP), B: holds(a=11)}, None),
    "the state directory has its ending": (holds(a=GIVEN_UP), {}, ENDED),
    "a drive has its ending": (holds(), {B: holds(a=LEFT)}, ENDED),
    "it has its own ending": (holds(), {A: holds(a=LEFT)}, ENDED),
    "only an ended drive has its ending": (holds(b=LEFT), {B: holds(a=GIVEN_UP)}, ENDED),
    "it was taken back": (holds(a=BACK), {B: holds(a=GIVEN_UP)}, None),
    "it has ended again": (holds(a=BACK), {B: holds(a=Fate(3, FateCause.LEFT))}, ENDED),
    "it was taken back, and restored": (holds(a=BACK), {B: holds(a=11)}, ROLLED_BACK),
    "both gave the other up": (holds(), {A: holds(b=GIVEN_UP), B: holds(a=GIVEN_UP)}, RIVAL),
    "one has replaced its rival": (holds(b=LEFT), {A: holds(b=LEFT), B: holds(a=GIVEN_UP)}, RIVAL),
    "the operator has chosen it": (holds(a=BACK), {A: holds(b=LEFT), B: holds(a=GIVEN_UP)}, None),
    "the operator has chosen the other": (
        holds(b=BACK),
        {A: holds(b=LEFT), B: holds(a=LEFT)},
        ENDED,
    ),
    "its rival has served with another state directory": (
        holds(a=BACK),
        {A: holds(b=GIVEN_UP), B: replace(holds(a=GIVEN_UP), author=2)},
        RIVAL,
    ),
    "the state directory has only heard of its return": (
        holds(a=replace(BACK, author=2)),
        {A: holds(b=GIVEN_UP), B: holds(a=GIVEN_UP)},
        RIVAL,
    ),
    "two others are rivals": (holds(), {B: holds(c=GIVEN_UP), C: holds(b=GIVEN_UP)}, None),
    "marks of 2.0 make no rivals": (holds(), {A: holds(b=MARKED), B: holds(a=MARKED)}, ENDED),
}


@pytest.mark.parametrize(("outside", "on_drives", "expected"), CASES.values(), ids=CASES)
def test_the_verdict(outside, on_drives, expected):
    def find_rollback(watermark):
        return describe_rollback(acknowledged=watermark.durable, found=10)

    verdict = judge(A, outside, on_drives, DriveHistory(find_rollback=find_rollback))
    assert (verdict and verdict.standing) == expected


@pytest.mark.parametrize(
    ("outside", "is_late", "expected", "is_renewable"),
    [
        (holds(), False, ROLLED_BACK, True),
        (holds(a=11), False, ROLLED_BACK, True),
        (holds(a=GIVEN_UP), False, ENDED, False),
        (holds(a=11), True, RIVAL, False),
    ],
)
def test_a_recorded_loss_needs_no_witness(outside, is_late, expected, is_renewable):
    history = DriveHistory("commits were lost", lambda _: "it lacks the watermark")
    verdict = judge(A, outside, {}, history, is_late=is_late)
    assert (verdict.standing, verdict.is_renewable) == (expected, is_renewable)
    assert verdict.lacked is None


def test_merging_keeps_the_newest_entries_in_any_order():
    held = holds(a=3, b=GIVEN_UP), holds(a=5, b=BACK, c=LEFT), holds(a=4, c=GIVEN_UP)
    for order in permutations(held):
        assert merge(order) == holds(a=5, b=BACK, c=GIVEN_UP)


@pytest.mark.parametrize(
    ("before", "cause", "after"),
    [
        (holds(), FateCause.LEFT, holds(a=LEFT)),
        (holds(), FateCause.TAKEN_BACK, holds()),
        (holds(a=GIVEN_UP), FateCause.LEFT, holds(a=GIVEN_UP)),
        (holds(a=GIVEN_UP), FateCause.TAKEN_BACK, holds(a=BACK)),
        (holds(a=BACK), FateCause.LEFT, holds(a=Fate(3, FateCause.LEFT))),
    ],
)
def test_endings_and_returns_alternate(before, cause, after):
    assert before.with_fate(A, cause) == after


def recover(survivor, now_ms):
    survivors = Survivors(nodes=frozenset(MIRROR.members), drives=frozenset({survivor}))
    return plan_recovery(MIRROR, survivors, now_ms, now_ms).layout


WITH_A, WITH_B = recover(A, 5_000_000), recover(B, 9_000_000)
CHANGED = replace(MIRROR, epoch=MIRROR.epoch + 1)


@pytest.mark.parametrize(
    ("believed", "others", "chosen"),
    [
        ([], [], None),
        ([MIRROR, CHANGED], [], CHANGED),
        ([WITH_A], [MIRROR], WITH_A),
        ([WITH_A], [WITH_B], WITH_A),
        ([MIRROR], [WITH_B], MIRROR),
        ([MIRROR], [CHANGED], CHANGED),
        ([], [MIRROR, WITH_B], WITH_B),
    ],
)
def test_the_layout_to_start_with(believed, others, chosen):
    assert choose_layout(believed, others) is chosen


@pytest.mark.parametrize(
    ("holder", "shown"), [(A, holds(b=GIVEN_UP)), (B, holds(b=GIVEN_UP)), (C, holds())]
)
def test_a_layout_testifies_against_others_only_on_a_drive_that_counts_in_it(holder, shown):
    assert read_endings(holder, WITH_A) == shown
