"""Orders drives by network distance: local drives first, and then by the round-trip time to their nodes."""

import math
from collections.abc import Collection, Sequence

from cluster.base.ids import DriveId
from cluster.drives.drive import Drive

_FINEST_SECONDS = 0.001  # smaller differences, as within a data center, are noise
_DECODING_SECONDS = 0.005  # a read of a data shard may take this much longer to save decoding
_UNREACHABLE_RANK = 1 << 10
_WEIGHT = 1 / 4  # weight of the latest sample; four samples reflect two thirds of a change


class SmoothedLatency:
    """An exponential moving average of round-trip times, in seconds."""

    def __init__(self) -> None:
        self.seconds = 0.0  # 0 until the first sample

    def add(self, seconds: float) -> None:
        """Adds one measured round-trip time."""
        if self.seconds:
            self.seconds += (seconds - self.seconds) * _WEIGHT
        else:
            self.seconds = seconds


def distance_rank(cost: float) -> int:
    """Returns 0 for a local drive, one more rank for each doubling of `cost`, and the last rank if it is infinite.

    The ranks are deliberately coarse. Drives of equal rank keep their order, which puts data before parity.
    """
    if cost <= 0:
        return 0
    if not math.isfinite(cost):
        return _UNREACHABLE_RANK
    return 1 + int(cost / _FINEST_SECONDS).bit_length()


def order_by_distance(drives: Sequence[Drive], among: Sequence[int]) -> Sequence[int]:
    """Returns the indexes in `among`, stably sorted by the distance of their drives.

    If all those drives are local, `among` itself is returned.
    """
    for index in among:
        if drives[index].cost:
            return sorted(among, key=lambda index: distance_rank(drives[index].cost))
    return among


def put_last(
    drives: Sequence[Drive], order: Sequence[int], avoided: Collection[DriveId]
) -> Sequence[int]:
    """Returns the indexes in `order`, with those of the `avoided` drives moved to the end."""
    return sorted(order, key=lambda index: drives[index].drive_id in avoided)


def order_by_node(drives: Sequence[Drive], among: Sequence[int]) -> Sequence[int]:
    """Like `order_by_distance`, but keeps the drives of a node together, because they can share a message."""
    return sorted(among, key=lambda index: drives[index].cost)


def prefer_data_shards(
    drives: Sequence[Drive], nearest: Sequence[int], data: Sequence[int]
) -> Sequence[int]:
    """Moves the k `data` positions ahead in `nearest`, unless they are much farther away than the k nearest.

    A read takes as long as its farthest shard. If it needs another node anyway, fetching a data shard is cheaper than
    decoding a local parity shard, which is also less likely to be in the page cache.
    """
    farthest_cost = drives[nearest[len(data) - 1]].cost
    if not farthest_cost:  # the k nearest are all local
        return nearest
    limit = 2 * farthest_cost + _DECODING_SECONDS
    # False sorts first, and the sort is stable.
    return sorted(
        nearest, key=lambda position: position not in data or drives[position].cost > limit
    )


def predict_rate(drives: Sequence[Drive], k: int) -> float:
    """Returns the bytes per second at which each of the k fastest shards would arrive.

    It is infinite unless the network is the limit.
    """
    shares = [
        math.inf if drive.inflow is None else drive.inflow.share
        for drive in drives
        if drive.cost < math.inf
    ]
    return sorted(shares)[-k] if len(shares) >= k else math.inf


def order_by_arrival(
    drives: Sequence[Drive], nearest: Sequence[int], size: int, now: float
) -> Sequence[int]:
    """Sorts the positions in `nearest` by when a shard of `size` bytes would arrive from each.

    The estimate is the round-trip time plus the time on a link that limits the reads. A local parity shard thus comes
    before a data shard behind a slow link. A link that has long been unused counts as fast, so that it is measured
    again.
    """

    def predict(position: int) -> float:
        cost = drives[position].cost
        inflow = drives[position].inflow
        if inflow is None or inflow.is_stale(now):
            return cost
        return cost + inflow.predict_seconds(size)

    return sorted(nearest, key=predict)
