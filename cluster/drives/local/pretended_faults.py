"""The faults of a disk that `storectl chaos drive` can pretend in a running node."""

import enum
import math

from cluster.drives.running import Brake

_SLOW_SECONDS = 0.2  # more for each call of a drive that pretends to be slow


class PretendedFault(enum.Enum):
    """What `storectl chaos drive` can do to a drive of a running node."""

    NONE = "none"
    HANG = "hang"  # no call returns
    SLOW = "slow"
    FULL = "full"
    ERRORS = "errors"  # every commit fails with EIO, and so does opening the drive


def apply_pretended_fault(brake: Brake, fault: PretendedFault) -> None:
    """Set the delay and the errors of a drive's calls."""
    delays = {PretendedFault.HANG: math.inf, PretendedFault.SLOW: _SLOW_SECONDS}
    brake.fails_writes = fault is PretendedFault.ERRORS
    brake.set(delays.get(fault, 0.0))
