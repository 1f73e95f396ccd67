"""A white-box oracle that checks the drives' messages and stored state against the invariants.

It needs no hooks in the product. `watch` wraps a drive to intercept requests and replies, and the
oracle reads the simulated disk directly. docs/invariants.md defines the invariants (I1, I4, ...).
"""

import hashlib

from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import SYSTEM_BUCKET
from cluster.drives.drive import ANSWERING, VOTING
from cluster.engine.index.rows import unpack_bodies
from cluster.erasure.shard_format import block_crc
from cluster.layout.partitions import SYSTEM
from cluster.layout.quorum import Quorum, durable_shards
from cluster.layout.votes import voters_of
from cluster.register.acceptor import introduced_parts
from cluster.register.anti_entropy import ListMissing, Purge
from cluster.register.keys import bucket_of, is_part, owner_row, part_upload
from cluster.register.messages import (
    CHOSEN,
    Accept,
    Accepted,
    Fence,
    Page,
    Prepare,
    Promise,
    Query,
    Scan,
    ScanUploads,
    Value,
)
from cluster.register.records import decode_parts, decode_state, encode_state
from tests.support.sim.checkers import ViolationError


def holdings_of(drive):
    """Returns the drive's own view of the partitions that it holds."""
    return drive._registers.holdings


def has_lost(index, row):
    """Whether an index lacks a row in a lost range, or has only a corrupt row without a state in its place."""
    head = index.rows.get(row)
    return row in index.losses if head is None else head.is_corrupt


def _counts_for_reads(drive, partition):
    """Whether reads count the drive in the one epoch that it serves."""
    layout = holdings_of(drive).layout
    if layout is None or (partition != SYSTEM and layout.find_partition(partition) is None):
        return False
    voters = voters_of(layout, partition)
    return bool(voters.bitmap([drive.drive_id]) & voters.electorate.read.members)


class Oracle:
    """The oracle of one world.

    Unless the world replaces `sets`, the drives form one erasure set, in the order of positions.
    """

    def __init__(self):
        self.drives = []  # all drives that exist
        self.sets = lambda: [self.drives]  # for each set its drives, in the order of the positions
        self.system = self.members  # the drives of the system set
        self._promised = {}  # (drive, row): [(ballot reported, ballot promised)]
        self._states = {}  # (row, ballot): hash of the state
        self._durable = set()  # (data id, position) of each shard that was reported as durable
        self._prints = {}  # drive: {(data id, position): fingerprint}
        self._damaged = {}  # (drive, (data id, position)): fingerprint after injected corruption
        self._buried = {}  # row: the highest ballot at which a tombstone was proposed
        self._deleted = (
            set()
        )  # buckets whose deletion was sent to a drive, which may drop the fence between checks
        self._ballots = {}  # drive: {row: ballot} at the last check
        # (drive, row): the partition, and the ids of its drives in the epoch in which the drive was told to purge the
        # row
        self._purges = {}
        self._stays = {}  # drive: the epoch in which it last began to join the system set

    def members(self):
        """Returns the drives of all sets."""
        return [drive for drives in self.sets() for drive in drives]

    def holders(self, drive, row):
        """Returns the existing drives of the set in which this drive holds the row."""
        groups = [self.system()] if bucket_of(row) == SYSTEM_BUCKET else self.sets()
        there = {other.drive_id for other in self.drives}
        for drives in groups:
            if any(other.drive_id == drive.drive_id for other in drives):
                return [other for other in drives if other.drive_id in there]
        return []  # the drive no longer has a position

    def forget(self, drive):
        """Stops tracking a drive that was destroyed."""
        self.drives = [other for other in self.drives if other.drive_id != drive.drive_id]

    def watch(self, drive, bare):
        """Returns a proxy for `drive` that reports here. `bare` is the underlying MemoryDrive."""
        self.drives.append(bare)
        return WatchedDrive(self, drive, bare)

    # -- checks of messages

    def on_accept_sent(self, message):
        """Checks an ACCEPT request.

        - I1: each ballot has only one state.
        - I4: a body is introduced only after enough of its shards are durable.
        """
        self._same_state(message.row, message.ballot, message.stored.encoded)
        if message.state.is_tombstone:
            buried = self._buried.get(message.row, BALLOT_ZERO)
            self._buried[message.row] = max(buried, message.ballot)
        for part in introduced_parts(message.state, message.ballot):
            if part.intro == message.ballot:
                self._check_staged(message, part)

    def on_fence_sent(self, message):
        if message.dead:
            self._deleted.add(message.bucket)

    def on_purge_sent(self, drive, message):
        """Records the drives that a purge concerns, as the layout may change before the check."""
        holdings = holdings_of(drive)
        if holdings.layout is not None and holdings.layout.epoch == message.epoch:
            for named in message.rows:
                partition = holdings.locate(named.row)
                refs = voters_of(holdings.layout, partition).refs
                self._purges[drive.drive_id, named.row] = partition, {ref.drive for ref in refs}

    def follow_system_set(self, drive):
        """I31: a drive that is outside the system set, or begins a new stay there, may delete its system registers."""
        place = holdings_of(drive).roles.get(SYSTEM)
        if place is not None:
            if place.since <= self._stays.get(drive.drive_id, 0):
                return
            self._stays[drive.drive_id] = place.since
        seen = self._ballots.get(drive.drive_id, {})
        for row in [row for row in seen if bucket_of(row) == SYSTEM_BUCKET]:
            del seen[row]

    def _check_staged(self, message, part):
        held = {p for p in range(part.k + part.m) if (part.data_id, p) in self._durable}
        named = {p for p in range(part.k + part.m) if part.staged >> p & 1}
        if named - held or len(held) < durable_shards(part.k, part.k + part.m):
            raise ViolationError(
                f"I4: {message.row!r} at {message.ballot}: {sorted(named)} named, {sorted(held)} durable"
            )

    def _same_state(self, row, ballot, encoded):
        state = decode_state(encoded)
        if state.changes:  # each drive drops them by itself
            encoded = encode_state(replace(state, changes=()))
        digest = hashlib.blake2b(encoded, digest_size=8).digest()
        if self._states.setdefault((row, ballot), digest) != digest:
            raise ViolationError(f"I1: two states of {row!r} at {ballot}")

    def on_reply(self, drive, request, reply, asked):
        """Checks a reply. `asked` is the state of the drive when the request arrived.

        - I12: only a voter votes. It may have left that state by the time its vote is durable.
        - I1: a drive accepts no ballot below one that it has promised.
        - I5, I11: a drive reports only durable states.
        """
        if not isinstance(reply, Promise | Accepted | Value | Page):
            return
        if drive.state not in ANSWERING or {drive.state, asked}.isdisjoint(VOTING):
            raise ViolationError(f"I12: {type(reply).__name__} from a drive that is {drive.state}")
        if isinstance(reply, Page):
            return
        key = (drive.drive_id, request.row)
        if isinstance(reply, Accepted):
            shown = request.ballot
            for seen, promised in self._promised.get(key, ()):
                if seen < shown < promised:
                    raise ViolationError(
                        f"I1: {drive.drive_id[0]} accepted {shown} after it promised {promised}"
                    )
        else:
            shown = reply.register.ballot
        if isinstance(reply, Promise):
            self._promised.setdefault(key, []).append((shown, request.ballot))
        if shown > BALLOT_ZERO and self._durable_ballot(drive, request.row, shown) < shown:
            raise ViolationError(
                f"I5: {drive.drive_id[0]} says {type(reply).__name__} of {shown}, which is not durable"
            )

    @staticmethod
    def _durable_ballot(drive, row, forgotten=BALLOT_ZERO):
        """Returns the ballot of a row on the drive's disk.

        Returns `forgotten` if the row may have been purged legitimately, or is known to be lost.
        """
        index = drive.disk.index
        if has_lost(index, row):
            return forgotten
        head = index.rows.get(row)
        if head is not None:
            return head.ballot
        control = index.control()
        gone = bucket_of(row) in control.dead or is_part(row) or control.gc_floor >= forgotten
        return forgotten if gone else BALLOT_ZERO

    def on_staged(self, drive, header):
        """Checks that a shard reported as durable is on disk (I5), and that none changed (I6)."""
        if not drive.disk.holds(header.data_id, header.position):
            raise ViolationError(f"I5: {drive.drive_id[0]} calls a shard durable that it lacks")
        self._durable.add((header.data_id, header.position))
        self._check_fingerprints(drive)

    def acknowledged(self, row, version_ballot):
        """Checks that an acknowledged write is durable on an accept quorum (I5)."""
        self._check_durable(row, version_ballot, self.drives, len(self.drives))

    def _check_durable(self, row, version_ballot, drives, n):
        have = sum(
            self._durable_ballot(drive, row, version_ballot) >= version_ballot for drive in drives
        )
        if have < Quorum(n).accept:
            raise ViolationError(
                f"I5: {row!r} at {version_ballot} was acknowledged with {have} drives"
            )

    # -- checks of stored state

    def damaged(self, drive):
        """Records injected corruption. A shard may then have its corrupt or its original bytes."""
        known = self._prints.get(drive.drive_id, {})
        for key, shard in drive.disk.shards.items():
            if known.get(key) != (found := _fingerprint_of(shard)):
                self._damaged[drive.drive_id, key] = found

    def check_invariants(self):
        """Checks the durable state of every drive."""
        for drive in self.drives:
            self._check_fingerprints(drive)
            self._check_rows(drive)
        self.check_repair_queue()

    def _check_fingerprints(self, drive):
        """Checks that no shard has changed, except by injected corruption (I6)."""
        known = self._prints.setdefault(drive.drive_id, {})
        for key, shard in drive.disk.shards.items():
            found = _fingerprint_of(shard)
            if found not in {
                known.setdefault(key, found),
                self._damaged.get((drive.drive_id, key)),
            }:
                raise ViolationError(f"I6: shard {key} of {drive.drive_id[0]} has changed")

    def _check_rows(self, drive):
        """Checks the rows of a drive against those at the last check.

        - I1: each ballot has only one state.
        - I9: ballots never fall, and a row is purged only as a tombstone that all its drives hold.
        """
        self.follow_system_set(drive)
        index = drive.disk.index
        before = self._ballots.get(drive.drive_id, {})
        now = {row: head.ballot for row, head in index.rows.items()}
        for row, head in index.rows.items():
            self._same_state(row, head.ballot, head.state)
        for row, ballot in before.items():
            if row in now:
                if now[row] < ballot and not is_part(row):
                    raise ViolationError(f"I9: {row!r} went back from {ballot} to {now[row]}")
            elif self._durable_ballot(drive, row, ballot) < ballot:
                raise ViolationError(f"I9: {row!r} at {ballot} is gone from {drive.drive_id[0]}")
            elif not is_part(row) and bucket_of(row) not in self._deleted:
                if self._buried.get(row, BALLOT_ZERO) < ballot:
                    raise ViolationError(f"I9: {row!r} at {ballot} was purged, and is no tombstone")
                for other in self.holders(drive, row):
                    is_below = self._durable_ballot(other, row, ballot) < ballot
                    if is_below and not self._joins_after_purge(other, drive, row):
                        raise ViolationError(
                            f"I9: {row!r} was purged at {ballot}, {other.drive_id[0]} is below"
                        )
        self._ballots[drive.drive_id] = now

    def _joins_after_purge(self, other, drive, row):
        """Returns whether `other` joined after the purge, lacks the row, and is not yet read.

        Such a drive can copy only the tombstone or nothing, and it copies the floor before it
        counts in read quorums.
        """
        purge = self._purges.get((drive.drive_id, row))
        if purge is None or row in other.disk.index.rows:
            return False
        partition, concerned = purge
        return other.drive_id not in concerned and not _counts_for_reads(other, partition)

    def dead(self):
        """Returns the buckets that any drive has recorded as deleted."""
        return {bucket for drive in self.members() for bucket in drive.disk.index.control().dead}

    def newest(self, drives):
        """Returns the newest intact copy of each row on these drives, with its index.

        At equal ballots, a copy marked as chosen is preferred. Deleted buckets are skipped.
        """
        dead, best = self.dead(), {}
        for drive in drives:
            index = drive.disk.index
            for row, head in index.rows.items():
                known = best.get(row)
                if (
                    bucket_of(row) not in dead
                    and row not in index.corrupt
                    and (
                        known is None
                        or (head.ballot, head.flags & CHOSEN)
                        > (known[0].ballot, known[0].flags & CHOSEN)
                    )
                ):
                    best[row] = (head, index)
        return best

    def parts_of(self, head, index):
        """Yields all parts of a stored state, including those in separately stored part lists."""
        bodies = unpack_bodies(head.bodies)
        for version in decode_state(head.state).held:
            yield from version.parts
            if version.body is not None and version.body.count:
                data = index.body(bodies[version.body.id])
                yield from decode_parts(data) if data is not None else ()

    def check_repair_queue(self):
        """Checks that each missing shard of a chosen state has a repair entry or a hint (I17).

        References are skipped, because they have no shards.
        """
        for drives in self.sets():
            for row, (head, index) in self.newest(drives).items():
                if head.flags & CHOSEN and not is_part(row):
                    parts = [p for p in self.parts_of(head, index) if p.shared is None]
                    self._check_repair_queued(drives, row, head, parts)

    def _check_repair_queued(self, drives, row, head, parts):
        hints = 0
        for drive in drives:
            hints |= drive.disk.index.hints.get(row, 0)
        for part in parts:
            for position, drive in enumerate(drives):
                here = drive.disk.index
                if (
                    not drive.disk.holds(part.data_id, position)
                    and self._durable_ballot(drive, row) >= head.ballot
                    and row not in here.corrupt
                    and (part.data_id, position) not in here.heal
                    and not hints >> position & 1
                ):
                    raise ViolationError(
                        f"I17: {row!r} at {head.ballot}: no repair is queued for position {position}"
                    )

    def count_intact_shards(self, part):
        """Returns the number of a body's positions that hold an intact shard."""
        drives = self.sets()[0]
        return sum(is_intact(drive.disk, part.data_id, p) for p, drive in enumerate(drives))

    def unreferenced(self):
        """Returns descriptions of the stored shards and bodies to which nothing refers."""
        newest, found = self.newest(self.members()), []
        referred = {part.data_id for state in newest.values() for part in self.parts_of(*state)}
        for drive in self.members():
            index = drive.disk.index
            for (data_id, position), shard in index.shards.items():
                known = newest.get(shard.owner)
                # Superseded parts stay with their upload.
                is_open = known is not None and decode_state(known[0].state).uploads
                if data_id not in referred and not is_open:
                    found.append(f"{data_id.hex()} of {shard.owner!r} on drive {position}")
            used = {s.body for s in index.shards.values() if s.body is not None}
            used |= index.lost_bodies  # nothing can find them (ADR 84)
            for head in index.rows.values():
                used.update(unpack_bodies(head.bodies).values())
            found += [f"body {b} on {drive.drive_id[0]}" for b in index._bodies.keys() - used]
        return found

    def find_stray_parts(self):
        """Returns descriptions of the part rows whose upload is closed."""
        newest = self.newest(self.members())
        found = []
        for row in filter(is_part, newest):
            owner = newest.get(owner_row(row))
            uploads = decode_state(owner[0].state).uploads if owner is not None else ()
            if part_upload(row) not in {upload.upload_id for upload in uploads}:
                found.append(f"{row!r} is part of a closed upload")
        return found

    def differences(self):
        """Returns descriptions of the rows whose ballots differ among the drives of their set.

        Deleted buckets are skipped, because each drive removes their rows independently.
        """
        dead = self.dead()
        held = {
            drive.drive_id: {
                row: head.ballot
                for row, head in drive.disk.index.rows.items()
                if bucket_of(row) not in dead
            }
            for drive in {
                drive.drive_id: drive for drive in (*self.members(), *self.system())
            }.values()
        }
        different = set()
        for drives, is_system in (
            *((drives, False) for drives in self.sets()),
            (self.system(), True),
        ):
            rows = [held[drive.drive_id] for drive in drives]
            different |= {
                row
                for row in set().union(*rows)
                if (bucket_of(row) == SYSTEM_BUCKET) is is_system
                and len({some.get(row) for some in rows}) > 1
            }
        return sorted(f"{row!r} differs from drive to drive" for row in different)


class WatchedDrive:
    """A proxy for a drive that reports requests and replies to the oracle."""

    def __init__(self, oracle, drive, bare):
        self._oracle, self._drive, self._bare = oracle, drive, bare

    def __getattr__(self, name):
        return getattr(self._drive, name)

    def submit(self, request, reply):
        if isinstance(request, Accept):
            self._oracle.on_accept_sent(request)
        elif isinstance(request, Fence):
            self._oracle.on_fence_sent(request)
        elif isinstance(request, Purge):
            self._oracle.on_purge_sent(self._bare, request)
        elif isinstance(request, ListMissing):  # precedes each page that is copied to a drive
            self._oracle.follow_system_set(self._bare)

        asked = self._bare.state

        def check_reply(message):
            if isinstance(request, Prepare | Accept | Query | Scan | ScanUploads):
                self._oracle.on_reply(self._bare, request, message, asked)
            reply(message)

        return self._drive.submit(request, check_reply)

    def open_stage(self, header, size_hint, **options):
        return WatchedStage(
            self._oracle, self._bare, header, self._drive.open_stage(header, size_hint, **options)
        )


def _fingerprint_of(shard):
    return (len(shard.blocks), shard.digests, *(crc for _, crc in shard.blocks))


class WatchedStage:
    """A proxy for a shard writer that notifies the oracle when the shard is staged."""

    def __init__(self, oracle, drive, header, stage):
        self._oracle, self._drive, self._header, self._stage = oracle, drive, header, stage

    async def write(self, blocks):
        await self._stage.write(blocks)

    async def close(self, digests, last=()):
        await self._stage.close(digests, last)
        self._oracle.on_staged(self._drive, self._header)

    def abort(self):
        self._stage.abort()


def is_intact(disk, data_id, position):
    """Returns whether the shard exists, and all its blocks match their checksums."""
    if not disk.holds(data_id, position):
        return False
    shard = disk.shards.get((data_id, position))
    return shard is None or all(
        block_crc(data_id, position, number, payload) == crc
        for number, (payload, crc) in enumerate(shard.blocks)
    )
