"""What `heal` and `scrub` say while some drives do not answer, or have not caught up."""

import pytest
from msgspec.structs import asdict, replace

from cli.output import healing as output
from cluster.admin.api.drives import ScrubProgress
from cluster.admin.api.healing import DriveScrub, ScrubReport
from cluster.admin.handlers.healing import summarize_scrubs
from tests.cli.output.drive_rows import ROW

FINISHED = ScrubProgress(checked_ms=1000, begun_ms=1000, progress=1.0, corruptions=0)
FIRST = ScrubProgress(begun_ms=1000, progress=0.25, corruptions=0)


@pytest.mark.parametrize(
    ("other", "message"),
    [
        (FINISHED, "all data was scrubbed within the last 9 seconds"),
        (FIRST, "the first scrub is at 25%"),
        (ScrubProgress(), "unknown until all drives answer"),
    ],
)
def test_a_drive_that_does_not_answer_is_not_mistaken_for_one_that_was_never_scrubbed(
    capsys, other, message
):
    scrubs = [FINISHED, other]
    summary = summarize_scrubs([replace(ROW, scrub=scrub) for scrub in scrubs], 10_000)
    rows = [DriveScrub(ROW.drive, 1, "one", ROW.path, **asdict(scrub)) for scrub in scrubs]
    report = ScrubReport(**asdict(summary), paused=False, mib_per_second=None, drives=rows)
    output.print_scrubs(report)
    assert message in capsys.readouterr().out


@pytest.mark.parametrize(
    ("total", "changes", "expected"),
    [
        (0, {}, None),
        (7, {}, ("missing shards: 7", 7)),
        (None, {}, ("looking for missing shards", None)),
        (0, {"is_complete": False}, ("looking for missing shards", None)),
        (None, {"missing_shards": None, "state": "hung"}, ("waiting for drive 79d8b4c0, which is hung", None)),
    ],
)  # fmt: skip
def test_a_repair_shows_the_remaining_work(total, changes, expected):
    drive = replace(ROW, **{"missing_shards": total or 0, "is_complete": True} | changes)
    assert output.describe_repairs_left(total, [drive]) == expected
