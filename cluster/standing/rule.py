"""The rule that decides whether a drive is believed (I42).

A drive is believed if its history contains the newest entry that any witness holds for it. An entry is a watermark, or
the drive's fate. No history contains an ending, so an ended drive stays out until an operator takes it back. Only
evidence is stored. A verdict is not, because an old copy has the id of the real drive.

`judge` makes every verdict. Some evidence of a rollback passes, so the storage engine records it as a loss in the index
of that very copy, and stops the drive at once. `judge` gets it as `DriveHistory.loss`, which has four sources:

    the opening    the index lacks a commit that the node knows to be acknowledged    `resume_commits`
    the journal    the index is behind its journal or its shard files, or was         `IndexOpening.prepare`
                   rebuilt from a journal that lacks commits
    a sibling      the index of another drive has seen a later commit of this copy    `SiblingCommits.compare`
    a peer         the history lacks the watermark in a ping                          `HostedDrive.check_rollback`
"""

import enum
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.base.wire import Bytes16
from cluster.drives.drive import CommitWatermark
from cluster.layout.document import Layout


class FateCause(enum.Enum):
    """What has last happened to a drive. All but TAKEN_BACK end it."""

    GIVEN_UP = "given-up"  # by a forced recovery
    LEFT = "left"  # it was retired or replaced
    LOST_COMMITS = "lost-commits"  # by a mark of version 2.0, which does not say which ones
    TAKEN_BACK = "taken-back"  # by a forced recovery


class Fate(msgspec.Struct, frozen=True, array_like=True):
    """An entry that is never erased. Its generation counts the endings and returns of the drive, and no clock."""

    generation: int
    cause: FateCause
    author: int = 0  # identifies the state directory with which it was recorded


class Testimony(msgspec.Struct, frozen=True):
    """The entries of one witness, by drive."""

    watermarks: Mapping[Bytes16, CommitWatermark] = {}
    fates: Mapping[Bytes16, Fate] = {}
    author: int = 0  # identifies the state directory with which the witness has last served

    def find_ending(self, drive: DriveId) -> FateCause | None:
        """Returns why a drive has ended, or None if it has not."""
        fate = self.fates.get(drive)
        return None if fate is None or fate.cause is FateCause.TAKEN_BACK else fate.cause

    def knows_departure(self, drive: DriveId) -> bool:
        """Returns whether the store has gone on without a drive."""
        return self.find_ending(drive) in {FateCause.GIVEN_UP, FateCause.LEFT}

    def count_generations(self, drive: DriveId) -> int:
        """Returns the generation of a drive's fate, or 0."""
        return self.fates[drive].generation if drive in self.fates else 0

    def with_fate(self, drive: DriveId, cause: FateCause) -> Testimony:
        """Ends a drive, or takes it back. The first ending stays, and only an ended drive can be taken back."""
        has_ended = self.find_ending(drive) is not None
        if has_ended != (cause is FateCause.TAKEN_BACK):
            return self
        fate = Fate(self.count_generations(drive) + 1, cause, self.author)
        return replace(self, fates={**self.fates, drive: fate})


NO_TESTIMONY = Testimony()


class DriveHistory(NamedTuple):
    """What the index of a drive shows about its own commits."""

    loss: str = ""  # describes the acknowledged commits that it is already known to lack
    find_rollback: Callable[[CommitWatermark], str] = lambda _: ""  # see Incarnations


UNOPENED = DriveHistory()


class Standing(enum.Enum):
    """Why a drive is not believed."""

    ROLLED_BACK = enum.auto()
    ENDED = enum.auto()
    RIVAL = (
        enum.auto()
    )  # it is of another history than a second drive, and the operator must choose


class DriveVerdict(NamedTuple):
    """The verdict on a drive that is not believed."""

    standing: Standing
    reason: str
    is_renewable: bool = False  # its directory may become a new drive without an operator
    lacked: CommitWatermark | None = None  # the entry that shows a rollback

    @property
    def is_rival(self) -> bool:
        """Whether the operator must choose between two histories."""
        return self.standing is Standing.RIVAL

    def explain(self) -> str:
        """Returns the reason and the way out, for operators."""
        return f"{self.reason}. {_CHOOSE if self.is_rival else _REBUILD}"


_REBUILD = (
    "The drive must not vote again, and is rebuilt from the others (`storectl drive replace`). If too few of them "
    "are left, the store needs forced recovery: `storectl cluster recover`"
)
_CHOOSE = "Leave only the disks mounted whose history is to go on, and restart the node"
_MOUNT = (
    "so it lacks all later changes. If other disks are missing, mount them and restart the node"
)
_LATE = "the node has started without this drive, on an outdated layout"
_ENDINGS = {
    FateCause.GIVEN_UP: f"a forced recovery has given this drive up, {_MOUNT}",
    FateCause.LEFT: f"this drive was retired or replaced, {_MOUNT}",
    FateCause.LOST_COMMITS: "commits were lost that had been reported as durable",
}


def merge(testimonies: Sequence[Testimony]) -> Testimony:
    """Returns the newest entries for each drive, with the author of the first testimony."""
    watermarks: dict[bytes, CommitWatermark] = {}
    for testimony in testimonies:
        for drive, watermark in testimony.watermarks.items():
            watermarks[drive] = max(
                watermark, watermarks.get(drive, watermark), key=_rank_watermark
            )
    return Testimony(watermarks, merge_fates(testimonies).fates, testimonies[0].author)


def merge_fates(testimonies: Iterable[Testimony]) -> Testimony:
    """Returns the newest fate of each drive, and nothing else."""
    fates: dict[bytes, Fate] = {}
    for testimony in testimonies:
        for drive, fate in testimony.fates.items():
            fates[drive] = max(fate, fates.get(drive, fate), key=_rank_fate)
    return Testimony(fates=fates)


def _rank_watermark(watermark: CommitWatermark) -> tuple[int, int]:
    return watermark.durable, watermark.incarnation


def _rank_fate(fate: Fate) -> tuple[int, int, int]:
    return fate.generation, -list(FateCause).index(fate.cause), fate.author


def judge(
    drive: DriveId,
    outside: Testimony,
    on_drives: Mapping[DriveId, Testimony],
    history: DriveHistory = UNOPENED,
    *,
    is_late: bool = False,
) -> DriveVerdict | None:
    """Returns why a drive is not believed, or None if it is.

    Args:
        drive: The drive to judge.
        outside: What the state directory and the spare record hold.
        on_drives: What each drive of the node holds that could be read.
        history: What the drive's index shows. Omit it while the drive is closed.
        is_late: Whether the drive's layout supersedes the provisional one with which the node has started.
    """
    for other in on_drives:
        if _are_rivals(drive, other, outside, on_drives):
            reason = (
                f"drives {drive.hex()[:8]} and {other.hex()[:8]} have each gone on without the other, and may both "
                "have writes that the other lacks"
            )
            return DriveVerdict(Standing.RIVAL, reason)
    newest = merge_fates([outside, *on_drives.values()])
    if cause := newest.find_ending(drive):
        return DriveVerdict(Standing.ENDED, _ENDINGS[cause], cause is FateCause.LOST_COMMITS)
    if not history.loss:
        for watermark in _list_watermarks(drive, outside, on_drives, newest):
            if lost := history.find_rollback(watermark):
                return DriveVerdict(Standing.ROLLED_BACK, lost, is_renewable=True, lacked=watermark)
    if is_late:
        return DriveVerdict(Standing.RIVAL, _LATE)
    if history.loss:
        return DriveVerdict(Standing.ROLLED_BACK, history.loss, is_renewable=True)
    return None


def _list_watermarks(
    drive: DriveId, outside: Testimony, on_drives: Mapping[DriveId, Testimony], newest: Testimony
) -> list[CommitWatermark]:
    """Returns the watermarks that a drive's history must contain, given the `newest` fates."""
    # The operator has accepted the loss of what only an ended drive has seen. Its own ending comes with new watermarks.
    witnesses = [
        held
        for other, held in on_drives.items()
        if not newest.find_ending(other) or held.knows_departure(other)
    ]
    return [held.watermarks[drive] for held in (outside, *witnesses) if drive in held.watermarks]


def _are_rivals(
    one: DriveId, other: DriveId, outside: Testimony, on_drives: Mapping[DriveId, Testimony]
) -> bool:
    """Returns whether two drives have ended each other.

    They have not if an operator has taken one back since, with the very state directory that the other has last served
    with. That directory has kept the other from serving afterwards.
    """

    def has_ended(witness: DriveId, drive: DriveId) -> bool:
        held = on_drives.get(witness, NO_TESTIMONY)
        is_later = outside.count_generations(drive) > held.count_generations(drive)
        is_undone = is_later and outside.fates[drive].author == held.author
        return held.knows_departure(drive) and not is_undone

    return one != other and has_ended(one, other) and has_ended(other, one)


def read_endings(holder: DriveId, layout: Layout) -> Testimony:
    """Returns the endings that the layout on a drive shows.

    A drive without a position of its own was only sent that layout, and so does not testify against others.
    """
    given_up = layout.given_up
    positions = (position.drive for position in layout.distinct_positions)
    if holder in given_up or holder not in positions:
        given_up &= {holder}
    return Testimony(fates=dict.fromkeys(given_up, Fate(1, FateCause.GIVEN_UP)))


def choose_layout(believed: Sequence[Layout], others: Sequence[Layout]) -> Layout | None:
    """Returns the layout to start with, from the copies on the drives that are believed, and on the others.

    The others supply one only if no drive is believed, so that the operator can still force a recovery, or if it
    follows from the believed one by changes that a quorum has chosen.
    """
    if believed:
        newest = max(believed, key=lambda layout: layout.epoch)
        others = [layout for layout in others if have_same_recovery(layout, newest)]
    return max((*believed, *others), key=lambda layout: layout.epoch, default=None)


def have_same_recovery(one: Layout, other: Layout) -> bool:
    """Returns whether two layouts descend from the same forced layout, or both from none."""
    return (one.recovery and one.recovery.epoch) == (other.recovery and other.recovery.epoch)
