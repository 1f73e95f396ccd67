"""Errors for refused layout changes. Each message says what the operator can do instead."""

from cluster.base.errors import ConfigError

STALL_REMEDY = (
    "bring the missing drives or their nodes back, or replace each such drive on its own node with `storectl drive "
    "replace`. If neither is possible, the last resort is `storectl cluster recover`"
)


class LayoutRefusedError(ConfigError):
    """A change was refused; the layout stays as it is."""


class NotInLayoutError(LayoutRefusedError):
    """The layout has no such partition, position or node."""


class DriveInUseError(LayoutRefusedError):
    """The drive or the node id is already in the layout."""


class ChangeInFlightError(LayoutRefusedError):
    """Another change is in progress."""


class WrongStepError(LayoutRefusedError):
    """The requested step does not apply to the current state of the position, node or system set."""


class TooFewRemainError(LayoutRefusedError):
    """Too few voting drives of a partition would remain."""


class TooManyPositionsError(LayoutRefusedError):
    """A machine would hold more than m drives of a partition."""


class DataLossError(LayoutRefusedError):
    """Fewer than k complete positions of a partition would remain."""


class NotSyncedError(LayoutRefusedError):
    """A drive cannot vote yet, because it has not copied the rows of enough other drives."""


class NotAdoptedError(LayoutRefusedError):
    """Too few drives have adopted the last step's epoch, so a coordinator in an older one could find a quorum."""


class SystemMemberError(LayoutRefusedError):
    """The drive holds system registers, so the system set must be changed first."""


class StillInUseError(LayoutRefusedError):
    """The node cannot be removed, because it is still in use."""
