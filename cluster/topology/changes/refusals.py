"""Errors for refused changes of the layout. Every message says what to do instead."""

from cluster.base.errors import ConfigError


class LayoutRefusedError(ConfigError):
    """A change was refused; the layout stays as it is."""


class NotInLayoutError(LayoutRefusedError):
    """The layout has no such set, position or node."""


class DriveInUseError(LayoutRefusedError):
    """The drive has a place in the layout already."""


class ChangeInFlightError(LayoutRefusedError):
    """Another change is under way."""


class WrongStepError(LayoutRefusedError):
    """The position or the system set is in another step of its change."""


class TooFewRemainError(LayoutRefusedError):
    """Too few voting drives of the set would remain."""


class DataLossError(LayoutRefusedError):
    """Fewer than k complete positions of the set would remain."""


class NotSyncedError(LayoutRefusedError):
    """A drive that is to vote does not have the rows of enough other drives yet."""


class NotAdoptedError(LayoutRefusedError):
    """Too few drives hold the epoch of the last step durably: a coordinator of an older epoch could find a quorum."""


class SystemMemberError(LayoutRefusedError):
    """The drive holds system registers: change the system set first."""


class StillInUseError(LayoutRefusedError):
    """The node still has drives in the layout."""
