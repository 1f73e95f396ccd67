"""The pure policy that decides whether a drive has enough free space for more data."""

from collections import Counter
from collections.abc import Collection, Container, Hashable
from typing import NamedTuple

from cluster.drives.drive import FULL, UNLIMITED, DriveState, DriveUsage

_COMMIT_BYTES = 64 << 10  # log growth to allow for the commit of one shard
_RESERVED_INODES = 4096  # capped at a tenth of the file system's inodes


class JournalUsage(NamedTuple):
    """The space in bytes that the journal of a store of one drive takes (ADR 110)."""

    stored: int  # in its files
    wanted: int  # the free space that it needs besides, to be written or rewritten


NO_JOURNAL = JournalUsage(0, 0)


class FreeSpace:
    """Compares a drive's free space with its reserve. Nothing is refused before the first measurement.

    Until the free pages of the index have been returned to the file system, only new rows can reuse them. A drive that
    was filled with small objects therefore accepts records again before its file system shows more free space.

    A shard in the index takes its space twice until a checkpoint has copied it from the write-ahead log. If that copy
    did not fit, the log could never be emptied again, and not even a deletion could be committed.

    The files of a journal count as free, because the journal gives way to data. See `lacks_journal_space`.

    Inodes have a reserve too. A drive that is out of inodes is READONLY and never OUT_OF_SPACE, because records need no
    inodes. A file system that reports no size (ramfs, some FUSE mounts) counts as full only when a write fails with
    ENOSPC.
    """

    def __init__(self, *, min_free_bytes: int, min_free_ratio: float) -> None:
        self._min_free_bytes = min_free_bytes
        self._min_free_ratio = min_free_ratio
        self._reserved_bytes = 0  # reserved for stages since the last measurement
        self._announced = Counter[Hashable]()  # in addition, by bucket; see `reserve_announced`
        # The sizes of the shards that no measurement has seen in full, and their sum.
        self._unmeasured: dict[Hashable, int] = {}
        self._unmeasured_bytes = 0
        self._spare_bytes = 0
        self.logged_bytes = 0  # the total that `reserve_log` has granted
        self._measured_log_bytes = 0  # the part of it that the last measurement has seen
        self._free_inodes = 0
        self._inode_reserve = 0
        self.usage: DriveUsage | None = None
        self.counts_as_full = False  # fault injection: simulate a full drive
        self._journal = NO_JOURNAL
        self.of_index = self  # the space of the file system that holds the index

    def separate_index(self) -> None:
        """Gives the index a space of its own, with the same reserve. The drive is as full as the fuller of the two."""
        self.of_index = FreeSpace(
            min_free_bytes=self._min_free_bytes, min_free_ratio=self._min_free_ratio
        )

    def update(
        self,
        total: int,
        free: int,
        spare: int,
        inodes: tuple[int, int] = (0, 0),
        file_system: int = 0,
        disk: int = 0,
        *,
        committed: int = 0,
        journal: JournalUsage = NO_JOURNAL,
    ) -> None:
        """Records the file system's bytes, the `spare` bytes inside the index, the (total, free) inodes, and ids.

        `committed` is the part of `logged_bytes` that was on the disk before the measurement. The rest stays reserved.
        """
        if self.counts_as_full:
            total = total or UNLIMITED
            free = 0
            spare = 0
            journal = NO_JOURNAL
        self._journal = journal
        total_inodes, self._free_inodes = inodes
        self._inode_reserve = self.inode_reserve_of(total_inodes)
        available = max(0, free + journal.stored - self.reserve_of(total)) if total else UNLIMITED
        self.usage = DriveUsage(
            total=total,
            free=free,
            available=available,
            file_system=file_system,
            disk=disk,
            reclaimable=spare,
        )
        self._measured_log_bytes = committed
        self._announced.clear()
        self._spare_bytes = spare
        self._reserved_bytes = self._log_bytes

    @property
    def _log_bytes(self) -> int:
        """The bytes that were granted for the log, and that the last measurement has not seen."""
        return self.logged_bytes - self._measured_log_bytes

    @property
    def _free_for_data(self) -> int:
        """The free bytes at the last measurement, including the journal's files, which give way to data."""
        return self.usage.free + self._journal.stored if self.usage else 0

    @property
    def _free_beside_journal(self) -> int:
        """The free bytes at the last measurement, less those that an existing journal needs for its next rewrite."""
        kept = self._journal.wanted if self._journal.stored else 0
        return self.usage.free - kept if self.usage else 0

    def reserve(self, size: int, *, in_index: bool = False, for_repair: bool = False) -> bool:
        """Reserves `size` bytes for a stage, and returns False if they are not available.

        A repair (`for_repair`) may use three quarters of the reserve. Records may have used half of the reserve on the
        other drives of a full store, and a replacement drive must hold as much as they do.
        """
        if in_index and self.of_index is not self:
            return self.of_index.reserve(size, in_index=True, for_repair=for_repair)
        if not self.fits(size, in_index=in_index, for_repair=for_repair):
            return False
        self._reserved_bytes += size
        if for_repair:  # the write-ahead log of its commits could otherwise fill the disk
            self._reserved_bytes += _COMMIT_BYTES
        return True

    def reserve_announced(self, size: int, bucket: Hashable) -> bool:
        """Like `reserve`, for a shard file whose bytes have yet to arrive.

        Announcing costs a client nothing, so this space is withheld only from other such shards of the same bucket.
        """
        if not self.fits(self._announced[bucket] + size, in_index=False):
            return False
        self._announced[bucket] += size
        return True

    def fits(self, size: int, *, in_index: bool, for_repair: bool = False) -> bool:
        """Returns whether this file system has the space that `reserve` asks for."""
        if not in_index and self._free_inodes < self._inode_reserve // 4:
            return False
        if self.usage is None or not self.usage.total:
            return True
        free = self._free_for_data + (self._spare_bytes if in_index else 0)
        kept = self.reserve_of(self.usage.total)
        if for_repair:
            kept //= 4
        else:
            # The log may use half of the reserve. What it needs beyond that must stay free, too.
            kept = max(kept, kept // 2 + self._log_bytes)
        return self._reserved_bytes + size <= free - kept

    def lacks_journal_space(self, size: int = 0, *, in_index: bool = True) -> bool:
        """Returns whether the journal has to give way, or to stay away, if a shard of `size` bytes is written.

        A journal may use a quarter of the reserve, so a drive that is full of large objects keeps its small journal.
        To avoid flapping, a new one may use only an eighth.
        """
        if self.usage is None or not self.usage.total or self._journal == NO_JOURNAL:
            return False
        free = self.usage.free - self._journal.wanted - self._reserved_bytes - size
        reserve = self.reserve_of(self.usage.total)
        if not self._journal.stored:
            return free < reserve * 7 // 8
        return free + (self._spare_bytes if in_index else 0) < reserve * 3 // 4

    def displaces_journal(self, size: int, *, in_index: bool) -> bool:
        """Returns whether a shard of `size` bytes fits, but only in the space that the journal takes."""
        return (
            self._journal.stored > 0
            and self.lacks_journal_space(size, in_index=in_index)
            and (not size or self.fits(size, in_index=in_index))
        )

    def note_shard(self, shard: Hashable, size: int) -> None:
        """Counts an admitted shard for `is_tight`, because a measurement clears its reservation while it grows."""
        self._unmeasured_bytes += size - self._unmeasured.get(shard, 0)
        self._unmeasured[shard] = size

    def list_finished(self, writing: Container[object]) -> list[Hashable]:
        """Returns the counted shards that are no longer being written. Call it before a measurement."""
        return [shard for shard in self._unmeasured if shard not in writing]

    def forget_shards(self, finished: Collection[Hashable]) -> None:
        """Stops counting shards that a measurement has seen."""
        self._unmeasured_bytes -= sum(self._unmeasured.pop(shard, 0) for shard in finished)

    def is_tight(self, size: int, *, in_index: bool) -> bool:
        """Returns whether a stage of `size` bytes would be refused, or would leave little more than the reserve."""
        if in_index and self.of_index is not self:
            return self.of_index.is_tight(size, in_index=True)
        if self.usage is None or not self.usage.total:
            return False
        free = self._free_beside_journal + (self._spare_bytes if in_index else 0)
        free -= max(self._reserved_bytes, self._unmeasured_bytes)
        return free - size < self.reserve_of(self.usage.total) * 5 // 4

    def reserve_log(self, size: int) -> bool:
        """Reserves space in the write-ahead log for an admitted shard, and returns False if it is not available.

        The log may use half of the reserve, but not the free pages of the index.
        """
        if self.usage is not None and self.usage.total:
            log = self._log_bytes + size
            free = self._free_for_data
            # The reservations of stages that were opened before the last measurement have been cleared.
            growth = max(self._reserved_bytes, log) - self._spare_bytes
            # The data takes its space twice for a while: in the log, and as growth of the database.
            if log > free or log + growth > free - self.reserve_of(self.usage.total) // 2:
                return False
        self.logged_bytes += size
        return True

    def decide_state(self, state: DriveState) -> DriveState:
        """Returns the next state of a drive that is ACTIVE or full. Other states are returned unchanged.

        A drive becomes READONLY below its reserve and OUT_OF_SPACE below half of it. To avoid flapping, it leaves
        OUT_OF_SPACE only above the reserve, and returns to ACTIVE only above 1.5 times the reserve.
        """
        own = self._decide_own_state(state)
        if self.of_index is self or own is DriveState.OUT_OF_SPACE:
            return own
        other = self.of_index.decide_state(state)
        return other if other in FULL else own

    def _decide_own_state(self, state: DriveState) -> DriveState:
        """Like `decide_state`, but for this file system alone, without that of an external index."""
        if self.usage is None or (state is not DriveState.ACTIVE and state not in FULL):
            return state
        free = self._free_for_data + self._spare_bytes
        reserve = self.reserve_of(self.usage.total)
        if free < reserve // 2 or (free < reserve and state is DriveState.OUT_OF_SPACE):
            return DriveState.OUT_OF_SPACE
        if _is_below(free, reserve, was_full=state in FULL):
            return DriveState.READONLY
        is_out = _is_below(self._free_inodes, self._inode_reserve, was_full=state in FULL)
        return DriveState.READONLY if is_out else DriveState.ACTIVE

    @property
    def lacks_inodes(self) -> bool:
        """Whether a full drive has too few free inodes to become ACTIVE."""
        return _is_below(self._free_inodes, self._inode_reserve, was_full=True)

    @property
    def is_short(self) -> bool:
        """Whether the drive is nearly full, meaning that free space or inodes are below twice their reserve."""
        if self.usage is None:
            return False
        if self.of_index is not self and self.of_index.is_short:
            return True
        if self._free_inodes < 2 * self._inode_reserve:
            return True
        return self._free_beside_journal + self._spare_bytes < 2 * self.reserve_of(self.usage.total)

    def inode_reserve_of(self, total: int) -> int:
        """Returns how many inodes stay free in a file system that has `total`."""
        return min(_RESERVED_INODES, total // 10)

    def reserve_of(self, total: int) -> int:
        """Returns how many bytes stay free in a file system of `total` bytes."""
        wanted = max(self._min_free_bytes, int(total * self._min_free_ratio))
        return min(wanted, total // 10)


def _is_below(free: int, reserve: int, *, was_full: bool) -> bool:
    """Returns whether `free` counts as too little. A drive that `was_full` needs more than 1.5 times the reserve."""
    return free < reserve or (was_full and reserve > 0 and free <= reserve * 3 // 2)
