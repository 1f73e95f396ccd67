"""The order of a key's versions, which is the same in every cluster that has them (I28, ADR 47).

Versions are sorted by their order keys, with which the ids of named versions begin. A local write gets a key above
all that the record knows, which is normally its packed ballot. A version from another cluster brings its key with it,
and is inserted wherever that key belongs. An order key is only ever compared with other order keys, so a cluster with a
wrong clock cannot move the ballots of another.
"""

import msgspec
import xxhash
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, MAX_SKEW_MS, Ballot
from cluster.base.ids import RowKey
from cluster.register.records import KeyState, Move, Version
from cluster.register.spill import (
    find_by_foreign_id,
    find_by_order,
    spill_late_version,
    spill_when_long,
)

# The highest key that another cluster may send. It leaves room for 2^63 local writes on top.
MAX_FOREIGN_ORDER = b"\x7f" + b"\xff" * 15
DELETIONS_KEPT = 32  # order keys of deleted versions that a record remembers
DELETIONS_KEPT_MS = 7 * 24 * 3600 * 1000  # how much longer a tombstone is kept if it has any


class Insertion(msgspec.Struct, frozen=True, kw_only=True):
    """The position and the id of a version that comes from another store.

    Attributes:
        order: Its order key. If that is empty, it becomes the current version.
        foreign_id: The UUID that it keeps, if any. A key has at most one version with each.
        is_null: It becomes the null version, unless the key has one.
        revives: It is inserted even if the record remembers its deletion.
        searched: The value of `Spilled.changed` at which the spill registers were found not to have the version.
        joins: The spill register whose versions must be spilled again together with this one, if any.
    """

    order: bytes
    foreign_id: bytes = b""
    is_null: bool = False
    revives: bool = False
    searched: Ballot = BALLOT_ZERO
    joins: RowKey = RowKey(b"")


class NoteDeletion(msgspec.Struct, frozen=True, kw_only=True):
    """Makes a key's record remember a version that is about to be deleted from a spill register."""

    order: bytes


def may_insert(insertion: Insertion, base: KeyState) -> bool:
    """Returns whether the record `base` can take a version from another store now, without creating a duplicate.

    If it cannot, the caller must look at the key's versions, including those in spill registers, and describe what it
    has seen in a new Insertion.
    """
    if find_inserted(insertion, base) is not None or was_deleted(insertion, base):
        return False
    spilled = base.spilled
    if spilled is None:
        return True
    is_above_spills = not insertion.order or insertion.order >= spilled.edge
    if is_above_spills and not insertion.foreign_id:
        return True
    # A spill register might have the version, so none may have changed since the caller has searched them.
    return spilled.move is Move.NONE and spilled.changed == insertion.searched


def find_inserted(insertion: Insertion, state: KeyState) -> Version | None:
    """Returns the version of a register that has the order key or the foreign id of an insertion, if there is one."""
    return find_by_order(state, insertion.order) or find_by_foreign_id(state, insertion.foreign_id)


def was_deleted(insertion: Insertion, base: KeyState) -> bool:
    """Returns whether the record remembers that this version was deleted, and the insertion may not revive it."""
    return not insertion.revives and insertion.order in base.deleted


def place_version(
    version: Version, base: KeyState, ballot: Ballot, insertion: Insertion | None, *, named: bool
) -> Version:
    """Returns a new version with the ballot, the id, the order key and the dates that it gets on top of `base`.

    `insertion` is None for a local write, which gets an id if `named` is true and otherwise is the null version. For a
    version from another store, the insertion decides that instead.
    """
    head = base.head
    # A promise only returns states with lower ballots, so version ballots are unique.
    assert head is None or head.version_ballot < ballot
    packed = ballot.pack()
    if insertion is None:
        order = _next_order(base, packed)
        foreign_id = b""
    else:
        order = insertion.order or _next_order(base, packed)
        foreign_id = insertion.foreign_id
        # A key has at most one null version, so a second one gets an id.
        named = not insertion.is_null or any(
            other.version_id is None and other.order != order for other in base.versions
        )
    mtime_ms, misdated_ms = _date_after(head, version)
    return replace(
        version,
        version_id=order + foreign_id if named else None,
        null_order=b"" if named or order == packed else order,
        version_ballot=ballot,
        mtime_ms=mtime_ms,
        misdated_ms=misdated_ms,
    )


def add_version(version: Version, base: KeyState, insertion: Insertion | None) -> KeyState:
    """Returns the state with a result of `place_version` added, and starts a spill if it has become too long.

    A local write goes first, and replaces the null version if it is one itself. An inserted version is sorted in by its
    order key, and replaces nothing.
    """
    ballot = version.version_ballot
    if insertion is None:
        remaining = remove_version(base, version.version_id, ballot)
        return spill_when_long(replace(remaining, versions=(version, *remaining.versions)), ballot)
    versions = sorted((*base.versions, version), key=lambda other: other.order, reverse=True)
    state = spill_late_version(replace(base, versions=tuple(versions)), ballot, insertion.joins)
    return spill_when_long(state, ballot)


def remove_version(base: KeyState, version_id: bytes | None, ballot: Ballot) -> KeyState:
    """Returns the state without the version that has this id, or `base` itself if there is none.

    The state remembers a replica, so that a repeated request does not bring it back. It also remembers an order key
    that is ahead of the ballots, because the next write must be the newest in clusters that still have the version.
    """
    for index, version in enumerate(base.versions):
        if version.version_id == version_id:
            remaining = replace(base, versions=base.versions[:index] + base.versions[index + 1 :])
            must_remember = version.is_replica or version.order > ballot.pack()
            return note_deletion(remaining, version.order) if must_remember else remaining
    return base


def note_deletion(base: KeyState, order: bytes) -> KeyState:
    """Returns the state with an order key added to those of the deleted versions that it remembers.

    If there are too many, the oldest entry is dropped. The highest is always kept, because `_next_order` must exceed
    it.
    """
    deleted = [*(other for other in base.deleted if other != order), order]
    if len(deleted) > DELETIONS_KEPT:
        is_oldest_highest = deleted[0] == max(deleted)
        del deleted[1 if is_oldest_highest else 0]
    return replace(base, deleted=tuple(deleted))


def _next_order(base: KeyState, packed: bytes) -> bytes:
    """Returns the order key of a local write: its packed ballot, unless the record knows a higher order key.

    That happens if a version has come from a cluster whose clock is ahead. The result is then just above that key.
    """
    newest = base.versions[0].order if base.versions else b""
    highest = max((newest, *base.deleted))
    if packed > highest:
        return packed
    # Other writes, here or in another cluster, may follow the same version. The hash of the ballot tells them apart.
    next_time = int.from_bytes(highest[:8]) + 1
    return next_time.to_bytes(8) + xxhash.xxh3_64_digest(packed)


def _date_after(head: Version | None, version: Version) -> tuple[int, int]:
    """Returns the `mtime_ms` and `misdated_ms` of a version that is written over `head`.

    A small clock skew must not make the new version look older than its predecessor, so it inherits a slightly later
    date. A date far in the future is not inherited, because all writes would then share it until it is reached. An
    imported version keeps its date.

    `misdated_ms` is 0 unless an earlier version has a date after this write, in which case it is the latest such date.
    """
    wall_ms = version.mtime_ms
    if head is None:
        return wall_ms, 0
    is_skew = wall_ms < head.mtime_ms <= wall_ms + MAX_SKEW_MS and not version.is_imported
    latest_ms = max(head.mtime_ms, head.misdated_ms)
    is_misdated = latest_ms > wall_ms + 1000  # HTTP dates have a resolution of one second
    mtime_ms = head.mtime_ms if is_skew else wall_ms
    misdated_ms = latest_ms if is_misdated else 0
    return mtime_ms, misdated_ms
