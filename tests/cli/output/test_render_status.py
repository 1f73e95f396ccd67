"""What `cluster status` says of zones."""

import pytest

from cli.output.status import describe_zone_tolerance
from cluster.admin.api.status import FaultTolerance


@pytest.mark.parametrize(
    ("reads", "writes", "message"),
    [
        (2, 2, "reads and writes can tolerate the loss of 2 more zones"),
        (1, 0, "reads can tolerate the loss of 1 more zone; writes may fail after the loss of one more zone"),
        (None, -1, "reads have an unknown tolerance; writes fail already"),
    ],
)  # fmt: skip
def test_the_tolerated_zone_failures_are_shown_for_reads_and_writes(reads, writes, message):
    counts = FaultTolerance(2, 2, 2, 2, 2, 2, read_zones=reads, write_zones=writes)
    assert describe_zone_tolerance(counts) == message
