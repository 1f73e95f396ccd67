"""The oracle for a store whose partitions split and move: what a drive must hold depends on the layout, row by row."""

from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import SYSTEM_BUCKET
from cluster.layout.partitions import SYSTEM
from cluster.layout.votes import voters_of
from cluster.register.holdings import DriveRole
from cluster.register.keys import bucket_of, is_part, owner_row
from cluster.register.messages import CHOSEN
from cluster.register.partitions import partition_of
from tests.support.sim.checkers import ViolationError
from tests.support.sim.oracle import Oracle, has_lost, holdings_of, is_intact


def holding_of(drive, head):
    """Returns the drive's holding in the partition of a stored row, or None."""
    holdings = holdings_of(drive)
    return holdings.find(head.row)


def locate(layout, row):
    """Returns the partition of an object's row."""
    return layout.partition(partition_of(layout.mask, row))


class PartitionOracle(Oracle):
    """An oracle that follows the layout. The world sets `layout` to return the newest one."""

    def __init__(self):
        super().__init__()
        self.layout = None
        self._owners = {}  # data id: the row by which its shards are placed
        # drive: (epoch, {row: (set, ballot)}) of the rows on which it voted at the last check
        self._voted = {}
        self._purged = {}  # row: the highest ballot of a tombstone that a voter has purged
        self._lost = {}  # (drive, row): (epoch, set, ballot) of a chosen state that the drive has lost

    def note_loss(self, drive, rows):
        """Takes note that the drive is about to lose these rows with a page of its index."""
        self._check_rows(drive)
        epoch, voted = self._voted[drive.drive_id]
        for row in voted.keys() & rows:
            ballot = voted.pop(row)
            if drive.disk.index.rows[row].flags & CHOSEN:
                self._lost[drive.drive_id, row] = epoch, ballot

    def _check_losses(self, drive):
        """I36: when a drive votes on a lost row again, it has that chosen state or a newer one."""
        index = drive.disk.index
        for owner, row in list(self._lost):
            if owner != drive.drive_id or has_lost(index, row):
                continue
            epoch, ballot = self._lost.pop((owner, row))
            holding, head = holdings_of(drive).find(row), index.rows.get(row)
            has_left = holding is None or holding.since > epoch
            if has_left or is_part(row) or bucket_of(row) in self._deleted:
                continue
            if (self._buried.get(row, BALLOT_ZERO) if head is None else head.ballot) < ballot:
                raise ViolationError(f"I36: {row!r} was lost at {ballot}, and is {head} now")

    def on_staged(self, drive, header):
        super().on_staged(drive, header)
        self._owners[header.data_id] = owner_row(header.owner)

    def check_invariants(self):
        for drive in self.drives:
            self._check_fingerprints(drive)
            self._check_rows(drive)
            self._check_losses(drive)
        self._check_returns()
        self._check_bodies()
        self.check_repair_queue()

    def drives_at(self, refs):
        """Returns those of the named drives that still exist, in the same order."""
        by_id = {drive.drive_id: drive for drive in self.drives}
        return [by_id[ref.drive] for ref in refs if ref is not None and ref.drive in by_id]

    def _first_holders(self, row):
        """Returns the drives of a row by position, if they have held it since the store was formed, and otherwise [].

        Stricter rules apply to these, because no copy is under way that could explain a missing row or shard.
        """
        layout = self.layout()
        if bucket_of(row) != SYSTEM_BUCKET:
            partition = locate(layout, row)
        elif layout.system_set != SYSTEM:
            partition = layout.partition(layout.system_set)
        else:
            return []
        drives = self.drives_at(one for one in partition.positions if one.since == 1)
        return drives if len(drives) == len(partition.positions) else []

    def acknowledged(self, row, version_ballot):
        """Checks that an acknowledged write is durable on an accept quorum (I5)."""
        drives = self._first_holders(row) or self.drives
        self._check_durable(row, version_ballot, drives, self.layout().n)

    def check_repair_queue(self):
        """I17: each shard that a chosen state lacks is in a repair queue, or has a hint."""
        for row, (head, index) in self.newest(self.drives).items():
            if head.flags & CHOSEN and not is_part(row):
                drives = self._first_holders(row)
                for part in self.parts_of(head, index):
                    self._check_repair_queued(drives[: part.k + part.m], row, head, [part])

    def _voted_heads(self, drive):
        for head in drive.disk.index.rows.values():
            holding = holding_of(drive, head)
            if holding is not None and holding.role is DriveRole.VOTER and not head.is_corrupt:
                yield head

    def _check_rows(self, drive):
        """Checks the rows of a drive against those at the last check.

        - I1: each ballot has only one state.
        - I9: while a drive stays in a partition, ballots never fall and only tombstones are purged.
        """
        index, holdings = drive.disk.index, holdings_of(drive)
        for row, head in index.rows.items():
            if not head.is_corrupt:
                self._same_state(row, head.ballot, head.state)
        epoch, before = self._voted.get(drive.drive_id, (0, {}))
        for row, ballot in before.items():
            holding, head = holdings.find(row), index.rows.get(row)
            has_left = holding is None or holding.since > epoch
            if has_left or is_part(row) or bucket_of(row) in self._deleted:
                continue
            if head is not None and not head.is_corrupt:
                if head.ballot < ballot:
                    raise ViolationError(f"I9: {row!r} went back from {ballot} to {head.ballot}")
            elif self._buried.get(row, BALLOT_ZERO) < ballot:
                raise ViolationError(f"I9: {row!r} at {ballot} was purged, and is no tombstone")
            else:
                self._purged[row] = max(ballot, self._purged.get(row, BALLOT_ZERO))
                self._check_purge(row, ballot)
        self._voted[drive.drive_id] = (
            holdings.layout.epoch if holdings.layout else 0,
            {one.row: one.ballot for one in self._voted_heads(drive)},
        )

    def _check_purge(self, row, ballot):
        """I9: a tombstone is purged only when all drives of its partition have it."""
        for drive in self._first_holders(row):
            if self._durable_ballot(drive, row, ballot) < ballot:
                raise ViolationError(
                    f"I9: {row!r} was purged at {ballot}, {drive.drive_id[0]} is below"
                )

    def _current_heads(self):
        """Yields the rows on which drives vote, both by their own layout and by the newest one."""
        layout = self.layout()
        for drive in self.drives:
            for head in self._voted_heads(drive):
                voters = voters_of(layout, self._partition_of(layout, drive, head))
                if voters.bitmap([drive.drive_id]) & voters.electorate.read.members:
                    yield drive, head

    @staticmethod
    def _partition_of(layout, drive, head):
        if bucket_of(head.row) == SYSTEM_BUCKET:
            return SYSTEM
        return partition_of(layout.mask, head.row)

    def _check_returns(self):
        """I9, I31: no drive votes with a state that is older than a purged tombstone."""
        dead = self.dead()
        for _, head in self._current_heads():
            is_outdated = head.ballot < self._purged.get(head.row, BALLOT_ZERO)
            if is_outdated and bucket_of(head.row) not in dead:
                raise ViolationError(f"I31: {head.row!r} has outlived its tombstone")

    def _bodies(self):
        """Yields the parts of the newest state of each object, if it is known to be chosen."""
        dead, best = self.dead(), {}
        for drive, head in self._current_heads():
            rank = head.ballot, head.flags & CHOSEN
            if head.row not in best or rank > best[head.row][0]:
                best[head.row] = rank, head, drive.disk.index
        for row, (_, head, index) in best.items():
            if head.flags & CHOSEN and not is_part(row) and bucket_of(row) not in dead:
                yield from ((row, one) for one in self.parts_of(head, index) if one.shared is None)

    def _check_bodies(self):
        """I32: at all times, the drives that the layout names for a body's positions have enough of its shards."""
        for row, part in self._bodies():
            if len(self._positions_of(part)) < part.k + part.m:
                raise ViolationError(
                    f"I33: {row!r} has a body of {part.k}+{part.m} on fewer positions"
                )
            if (held := self.count_intact_shards(part)) < part.k:
                raise ViolationError(f"I32: {row!r} has {held} shards of {part.k}+{part.m}")

    def count_intact_shards(self, part):
        return sum(
            any(self._holds(ref, part, number) for ref in (position.ref, position.previous))
            for number, position in enumerate(self._positions_of(part))
        )

    def codes(self):
        """Returns the codes of the bodies of all objects, as pairs of k and m."""
        return {(part.k, part.m) for _, part in self._bodies()}

    def _positions_of(self, part):
        partition = locate(self.layout(), self._owners[part.data_id])
        return partition.positions[: part.k + part.m]

    def _holds(self, ref, part, number):
        drives = (one for one in self.drives if ref is not None and one.drive_id == ref.drive)
        return any(is_intact(one.disk, part.data_id, number) for one in drives)

    def differences(self):
        """Returns descriptions of the rows and shards that are missing, stale or misplaced."""
        layout, dead, found = self.layout(), self.dead(), []
        copies = {}
        for drive in self.drives:
            for row, head in drive.disk.index.rows.items():
                if bucket_of(row) not in dead:
                    key = row, self._partition_of(layout, drive, head)
                    copies.setdefault(key, {})[drive.drive_id] = head.ballot
        there = {drive.drive_id for drive in self.drives}
        for (row, partition), ballots in copies.items():
            wanted = {ref.drive for ref in voters_of(layout, partition).refs} & there
            if ballots.keys() - wanted:
                found.append(f"{row!r} is left on a drive that gave it up")
            elif wanted - ballots.keys() or len(set(ballots.values())) > 1:
                found.append(f"{row!r} differs from drive to drive")
        for row, part in self._bodies():
            for number, position in enumerate(self._positions_of(part)):
                holders = {d.drive_id for d in self.drives if d.disk.holds(part.data_id, number)}
                if position.drive not in holders:
                    found.append(f"shard {number} of {row!r} is not in place")
                elif len(holders) > 1:
                    found.append(f"shard {number} of {row!r} is left on a drive that gave it up")
        return found
