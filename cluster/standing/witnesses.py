"""The witnesses that one node can reach by itself: its state directory, its spare record, and its drives.

The state directory holds the node's ledger, which gains the entries of the drives that are believed, and is copied to
them. Peers are witnesses, too. They send their watermarks with each ping, and endings with the layout.
"""

from collections.abc import Collection, Mapping
from pathlib import Path
from random import Random

import msgspec
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.base.supervision import Emit
from cluster.base.wire import Bytes16
from cluster.drives.drive import CommitWatermark
from cluster.layout.document import Layout
from cluster.standing.conversion import OLD_PEERS_FILE, add_converted, convert_state
from cluster.standing.rule import (
    NO_TESTIMONY,
    UNOPENED,
    DriveHistory,
    DriveVerdict,
    FateCause,
    Testimony,
    have_same_recovery,
    judge,
    merge,
    merge_fates,
    read_endings,
)
from cluster.state.directory import STANDING_FILE
from cluster.state.late_writes import StateFile
from cluster.state.mirror import read_mirrored

WATERMARK_SECONDS = 5.0  # after a commit, every witness stores its watermarks within this time


class _StandingFile(msgspec.Struct, frozen=True):
    """The content of STANDING_FILE in the state directory."""

    ledger: Testimony = NO_TESTIMONY
    peers: dict[int, dict[Bytes16, CommitWatermark]] = {}


_DECODER = msgspec.msgpack.Decoder(_StandingFile)


class Witnesses:
    """What the witnesses of one node hold. Only the constructor and `store` touch a disk.

    Attributes:
        ledger: The entries of the state directory and the spare record.
        on_drives: The entries of each drive that has been heard.
        peers: The watermarks that this node has seen of the drives of other nodes, by node.
        is_recording: Whether watermarks advance. They do not before the store can be written, because an old copy
            that has taken no write must not become evidence against the real drive.
        provisional: The layout in force, while it is from a drive that is not believed.
    """

    def __init__(
        self, state: Path, emit: Emit, rng: Random, spare: Testimony = NO_TESTIMONY
    ) -> None:
        """Reads the state directory. This blocks, and raises ConfigError if its file is unreadable."""
        path = state / STANDING_FILE
        try:
            stored = _DECODER.decode(read_mirrored(path))
        except FileNotFoundError:
            stored = _StandingFile(Testimony(author=rng.getrandbits(63)))
        except (OSError, msgspec.DecodeError) as error:
            raise ConfigError(
                f"{path} cannot be read ({error}): make sure that the right disks are mounted, and remove it"
            ) from error
        old = convert_state(state)
        self.file = StateFile(
            path, emit, msgspec.msgpack.encode(stored), replaces=state / OLD_PEERS_FILE
        )
        self.ledger = merge([add_converted(stored.ledger, old.testimony), spare])
        self.on_drives: dict[DriveId, Testimony] = {}
        self.peers = stored.peers | old.peers
        self.is_recording = False
        self.provisional: Layout | None = None
        self._unjournaled = {} if old.knows_journals else old.testimony.watermarks
        self._late: set[DriveId] = set()  # the drives whose layouts supersede the provisional one
        self._followed: Layout | None = None

    def hear(self, drive: DriveId, testimony: Testimony) -> None:
        """Takes the entries of a drive's note."""
        fates = merge_fates([self.on_drives.get(drive, testimony), testimony]).fates
        self.on_drives[drive] = replace(testimony, fates=fates)

    def hear_layout(self, drive: DriveId, layout: Layout) -> None:
        """Takes the endings in a drive's layout, which a crash may have kept from reaching its note."""
        if (base := self.provisional) and (
            layout.epoch > base.epoch or not have_same_recovery(layout, base)
        ):
            self._late.add(drive)
        held = self.on_drives.get(drive, NO_TESTIMONY)
        self.on_drives[drive] = _add_fates(drive, held, read_endings(drive, layout))

    def judge(self, drive: DriveId, history: DriveHistory = UNOPENED) -> DriveVerdict | None:
        """Returns why a drive is not believed, or None if it is. See `rule.judge`."""
        is_late = self.provisional is not None and drive in self._late
        return judge(drive, self.ledger, self.on_drives, history, is_late=is_late)

    def acknowledged(self, drive: DriveId) -> int:
        """Returns the number of the last commit that the ledger holds for a drive, or 0."""
        return self.ledger.watermarks.get(drive, CommitWatermark(0, 0)).durable

    def unjournaled(self, drive: DriveId) -> int:
        """Returns the last commit of a drive under a version that keeps no journal, if that has run last, or 0."""
        return self._unjournaled.get(drive, CommitWatermark(0, 0)).durable

    def learn(self, testimony: Testimony) -> None:
        """Adds entries to the ledger."""
        self.ledger = merge([self.ledger, testimony])

    def believe(self, drives: Collection[DriveId]) -> None:
        """Adds the entries of drives in service to the ledger."""
        for drive in self.on_drives.keys() & drives:
            held = self.on_drives[drive]
            self.learn(held if self.is_recording else Testimony(fates=held.fates))

    def set_watermark(self, drive: DriveId, watermark: CommitWatermark) -> None:
        """Replaces the watermark of a drive that has been believed."""
        watermarks = {**self.ledger.watermarks, drive: watermark}
        self.ledger = replace(self.ledger, watermarks=watermarks)

    def set_fate(self, drive: DriveId, cause: FateCause) -> None:
        """Ends a drive or takes it back, in the generation after the newest that any witness holds."""
        self.learn(self._find_fate(drive))
        self.ledger = self.ledger.with_fate(drive, cause)

    def follow(self, layout: Layout, drives: Collection[DriveId]) -> None:
        """Ends those of the node's drives that the layout in force gives up, and takes back those that it readmits."""
        if self.provisional is not None and self.provisional.epoch == layout.epoch:
            return
        before = self._followed or self.provisional
        self._followed = layout
        self.provisional = None
        for drive in layout.given_up.intersection(drives):
            self.set_fate(drive, FateCause.GIVEN_UP)
        if before is None or not have_same_recovery(before, layout):
            for drive in filter(layout.takes_back, drives):
                if self.judge(drive):  # its watermarks are of the history that was given up
                    self.hear(drive, NO_TESTIMONY)
                self.set_fate(drive, FateCause.TAKEN_BACK)

    def write_for(self, drive: DriveId) -> Testimony:
        """Returns what a drive's note is to hold.

        An ended drive gains no fate but its own. With the endings of others, it would pass for their rival.
        """
        fate = self._find_fate(drive)
        held = self.on_drives.get(drive, NO_TESTIMONY)
        if fate.find_ending(drive):
            told = _add_fates(drive, held, fate)
            current = _select_watermarks(self.ledger, drive)
            return replace(told, watermarks=current) if self.is_recording else told
        ledger = merge([self.ledger, held])
        author = ledger.author if ledger.fates else 0
        return Testimony(_select_watermarks(ledger, drive), ledger.fates, author)

    def _find_fate(self, drive: DriveId) -> Testimony:
        """Returns the newest fate that any witness holds for a drive, and nothing else."""
        fates = merge_fates([self.ledger, *self.on_drives.values()]).fates
        return Testimony(fates={drive: fates[drive]} if drive in fates else {})

    async def store(self) -> None:
        """Writes the ledger and the watermarks of the peers. See StateFile.store."""
        await self.file.store(msgspec.msgpack.encode(_StandingFile(self.ledger, self.peers)))


def _add_fates(drive: DriveId, held: Testimony, fates: Testimony) -> Testimony:
    """Adds fates to what a drive holds. If they end it, its watermarks are of a history that was given up."""
    merged = merge([held, fates])
    is_news = merged.knows_departure(drive) and not held.knows_departure(drive)
    return replace(merged, watermarks={}) if is_news else merged


def _select_watermarks(ledger: Testimony, witness: DriveId) -> Mapping[bytes, CommitWatermark]:
    """Returns the watermarks of the drives that have not ended, except that of the `witness` itself."""
    return {
        drive: watermark
        for drive, watermark in ledger.watermarks.items()
        if drive != witness and not ledger.find_ending(DriveId(drive))
    }
