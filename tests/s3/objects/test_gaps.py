"""A version that fills a gap keeps at least the lock of the gap, and what clients have changed here."""

import pytest

from s3.objects.imports import ChangeTimes
from s3.objects.lock import COMPLIANCE, GOVERNANCE, Lock
from s3.objects.metadata import ObjectMeta, decode, encode
from s3.ops.gaps import inherit_from_gap

UNCHANGED = ChangeTimes()


@pytest.mark.parametrize(
    ("own", "changed", "sent", "expected"),
    [
        (Lock(COMPLIANCE, 9, hold=True), UNCHANGED, Lock(), Lock(COMPLIANCE, 9, hold=True)),
        (Lock(COMPLIANCE, 9), UNCHANGED, Lock(COMPLIANCE, 8), Lock(COMPLIANCE, 9)),
        (Lock(COMPLIANCE, 9), UNCHANGED, Lock(GOVERNANCE, 10), Lock(COMPLIANCE, 9)),
        (Lock(GOVERNANCE, 9), UNCHANGED, Lock(GOVERNANCE, 10), Lock(GOVERNANCE, 10)),
        (Lock(), UNCHANGED, Lock(COMPLIANCE, 9, hold=True), Lock(COMPLIANCE, 9, hold=True)),
        (Lock(), ChangeTimes(0, 1, 1), Lock(GOVERNANCE, 9, hold=True), Lock()),
    ],
)
def test_the_lock_of_a_filled_gap(own, changed, sent, expected):
    gap = ObjectMeta(lock=own, changed=changed, tags={"set": "here"})
    claimed = ObjectMeta(lock=sent, changed=ChangeTimes(5, 5, 5))
    filled = decode(inherit_from_gap(encode(gap), encode(claimed)))
    assert (filled.lock, filled.changed, filled.tags) == (expected, changed, gap.tags)
