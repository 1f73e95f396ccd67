"""Passes the promises of former voters to their replacements, as the last step of a change by joint consensus (I1).

A proposal that the old drives O have promised, and a minority has accepted, must not outrank a value that the new
drives N later choose alone at a lower ballot. Each drive reports a bound on its promises. The highest bound of Qw of O
becomes the layout's floor, which every drive stores together with that layout. So a change can end even while some of
N are down, because none of them can vote in the new epoch without the floor.
"""

from collections.abc import Collection, Mapping

from cluster.base.ids import DriveId
from cluster.layout.partitions import DriveRef
from cluster.layout.quorum import Quorum
from cluster.topology.changes.refusals import STALL_REMEDY, NotAdoptedError


def find_floor(
    old: Collection[DriveRef],
    new: Collection[DriveRef],
    floors: Mapping[DriveId, int],
    gone: Collection[DriveId],
) -> int:
    """Returns a hybrid time, in milliseconds, above all ballots that the old voters may have promised.

    `floors` are the bounds that drives have reported after reads began to use the new voters. If too many old drives
    are `gone`, as in Evidence, the bounds of all remaining drives do as well, because no other drive can have accepted
    anything.

    Raises:
        NotAdoptedError: Too few drives have reported.
    """
    reported = [floors[ref.drive] for ref in old if ref.drive in floors]
    if len(reported) >= Quorum(len(old)).accept:
        return max(reported)
    left = [ref.drive for ref in (*old, *new) if ref.drive not in gone]
    if left and all(drive in floors for drive in left):
        return max(floors[drive] for drive in left)
    raise NotAdoptedError(
        f"{len(reported)} of the {len(old)} drives that voted before respond, which is no majority: {STALL_REMEDY}"
    )
