"""Epochs and eras let drives refuse requests that know an outdated bucket. Pure.

A bucket's epoch rises when the bucket is fenced, and drives refuse requests with an older epoch. For that a drive would
have to keep the fences of deleted buckets for ever: some request may have looked the bucket up long ago.

So there is an era, too: one number for all buckets. A request carries the era that was in force before it looked its
bucket up. When no drive of a set has a row of a deleted bucket left, the era is raised, and the drives give no promises
and show no rows to requests of earlier eras. Then no request that knows the bucket can pass, and the bucket's fence is
dropped.

An ACCEPT whose promises were given before still passes, so that no write to another bucket is broken off. A floor
refuses the ballots that can have been promised for the deleted bucket (healing.fences).

On the wire and in fences both numbers are one: era(30) ‖ epoch(32).
"""

from collections.abc import Mapping

from cluster.base.ids import SYSTEM_BUCKET, BucketId

EVERY_BUCKET = BucketId(b"\xff" * 16)  # its fence is the lowest era that is served
# Healing only rewrites states that were accepted before: no fence need refuse it.
ANY_EPOCH = (1 << 62) - 1
_EPOCH_BITS = 32
_EPOCHS = (1 << _EPOCH_BITS) - 1


def pack_bucket_epoch(era: int, epoch: int) -> int:
    """Pack the era that a request read before it looked its bucket up, and the bucket's epoch."""
    return era << _EPOCH_BITS | epoch


def find_fence(
    fences: Mapping[BucketId, int], bucket: BucketId, asked: int, *, has_promises: bool
) -> int:
    """The fence that refuses a request with this packed epoch; 0: it may pass."""
    fence = fences.get(bucket, 0)
    if asked & _EPOCHS < fence:
        return fence
    era = 0 if has_promises or bucket == SYSTEM_BUCKET else fences.get(EVERY_BUCKET, 0)
    return era if asked < era else 0
