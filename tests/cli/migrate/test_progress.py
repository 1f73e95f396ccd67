"""The line of progress has a total, and the time left at the recent speed."""

import pytest

from cli.migrate.progress import MigrationProgress
from cli.migrate.report import MigrationCounts

GIB = 1 << 30


@pytest.mark.parametrize(
    ("done", "total", "begins", "ends"),
    [
        ({}, (0, 0, False), "0 versions,", "/s"),
        ({"copied_versions": 9}, (5, 0, False), "9 versions,", "/s"),
        ({"present_versions": 9}, (2000, 0, False), "9 of at least 2,000 versions", "/s"),
        ({}, (2000, 0, True), "0 of 2,000 versions", "/s"),
        ({"copied_versions": 400, "copied_markers": 100}, (2000, 0, True), "500 of", "30 seconds left"),
        ({"copied_bytes": GIB}, (1, 61 * GIB, True), "0 of 1 versions", "10 minutes left"),
        ({"present_versions": 1, "present_bytes": GIB}, (2, 2 * GIB, True), "1 of 2", "10 seconds left"),
        ({"copied_versions": 3}, (2, 0, True), "3 of 3 versions", "1 second left"),
    ],
)  # fmt: skip
def test_the_line_after_ten_seconds(done, total, begins, ends):
    counts = MigrationCounts()
    progress = MigrationProgress(counts, 0.0, *total)
    for name, value in done.items():
        setattr(counts, name, value)
    line = progress.describe(10.0)
    assert line.startswith(begins)
    assert line.endswith(ends)


def test_a_fast_beginning_is_forgotten():
    counts = MigrationCounts()
    progress = MigrationProgress(counts, 0.0, total_versions=101_200, is_counted=True)
    counts.present_versions = 100_000
    for second in range(30, 601, 30):
        counts.copied_versions = second
        line = progress.describe(second)
    assert line.endswith("10 minutes left")
