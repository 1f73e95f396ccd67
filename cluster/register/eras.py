"""Bucket epochs and eras, with which drives refuse requests that are based on an outdated bucket record.

A bucket's epoch rises when the bucket is fenced, and drives refuse requests with an older epoch. With epochs alone, a
drive would have to keep the fence of a deleted bucket forever, because a request may have looked the bucket up
arbitrarily long ago.

The era, a single counter for all buckets, removes that need. A request carries the era that was current before it
looked its bucket up. Once no drive has a row of a deleted bucket, the era is raised, and the drives refuse
PREPAREs and reads of earlier eras. No request that knows the bucket can succeed after that, so its fence is dropped.

An ACCEPT whose promises were given in an earlier era still succeeds, so that writes to other buckets are not
interrupted. A floor refuses the ballots that may have been promised for the deleted bucket (cluster.healing.gc.fences).

The lowest bits of an epoch are its revision, which rises with every change of the bucket (ADR 33). A request that uses
a cached record carries that record's revision, so a fence at the next one refuses it. All other requests carry the
highest revision, and are not interrupted by such a fence. When the revision overflows, the fence refuses them too.

The epoch without its revision is the bucket's *generation*. It matters only once the bucket has had a snapshot, which
its requests then say (cluster.register.snapshots).

In messages and fences, the numbers are packed into one integer: HAS_SNAPSHOTS (1 bit) ‖ era (26 bits) ‖ epoch (30 bits
of generation ‖ 6 bits of revision).
"""

from collections.abc import Mapping

from cluster.base.ids import SYSTEM_BUCKET, BucketId

# The fence of this pseudo-bucket is the lowest era that the drive serves.
EVERY_BUCKET = BucketId(b"\xff" * 16)
# Passes the fences. Healing uses it, because it only rewrites states that were accepted before.
ANY_EPOCH = (1 << 62) - 1
HAS_SNAPSHOTS = 1 << 62
_EPOCH_BITS = 36
_EPOCH_MASK = (1 << _EPOCH_BITS) - 1
_REVISION_BITS = 6
_REVISION_MASK = (1 << _REVISION_BITS) - 1


def pack_bucket_epoch(era: int, epoch: int) -> int:
    """Packs the bucket's epoch together with the era that a request read before it looked the bucket up."""
    return era << _EPOCH_BITS | epoch


def any_revision(epoch: int) -> int:
    """Returns the epoch, packed or not, with the highest revision, which no fence of a mere revision refuses.

    A request uses it if it does not depend on a cached bucket record.
    """
    return epoch | _REVISION_MASK


def next_bucket_epoch(epoch: int) -> int:
    """Returns the lowest epoch whose fence refuses all requests of `epoch`, whatever their revision."""
    return any_revision(epoch) + 1


def generation_of(epoch: int) -> int:
    """Returns the generation of an epoch, packed or not."""
    return (epoch & _EPOCH_MASK) >> _REVISION_BITS


def first_epoch_of(generation: int) -> int:
    """Returns the lowest epoch of a generation, whose fence refuses all earlier generations."""
    return generation << _REVISION_BITS


def refuses_only_revision(fence: int, asked: int) -> bool:
    """Returns whether a fence refuses the packed epoch `asked`, but would pass it with the highest revision."""
    epoch = asked & _EPOCH_MASK
    return epoch < fence <= any_revision(epoch)


def find_fence(
    fences: Mapping[BucketId, int], bucket: BucketId, asked: int, *, has_promises: bool
) -> int:
    """Returns the fence that refuses a request with the packed epoch `asked`, or 0 if there is none.

    The fence of the bucket is checked first, and then that of the era. The latter does not apply to system registers,
    or to an ACCEPT, for which `has_promises` is true.
    """
    fence = fences.get(bucket, 0)
    if asked & _EPOCH_MASK < fence:
        return fence
    if has_promises or bucket == SYSTEM_BUCKET:
        return 0
    era_fence = fences.get(EVERY_BUCKET, 0)
    return era_fence if asked & ~HAS_SNAPSHOTS < era_fence else 0
