"""Messages that inject faults into the node that receives them, for `storectl chaos`. They are never forwarded."""

from typing import Annotated, Literal

import msgspec

from cluster.admin.api.base import AdminRequest, Name

DriveFaultKind = Literal["hang", "slow", "full", "errors", "none"]


class InjectDriveFault(AdminRequest[None], frozen=True):
    """Makes the disk of a drive, given by its full id, appear to fail. "none" ends the fault."""

    route = "POST /chaos/drive"
    audience = "local"
    drive: Name
    fault: DriveFaultKind


class InjectPartition(AdminRequest[None], frozen=True):
    """Drops all traffic between the node and its peers, or lets it pass again."""

    route = "POST /chaos/node"
    audience = "local"
    cut_off: bool


class InjectClockError(AdminRequest[None], frozen=True):
    """Shifts the node's wall clock by `error_ms` milliseconds. 0 ends the fault."""

    route = "POST /chaos/clock"
    audience = "local"
    error_ms: Annotated[int, msgspec.Meta(gt=-(10**12), lt=10**12)]
