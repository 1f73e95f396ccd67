"""The register's side of the cold tier: the mutation that moves a version's data, and the tasks that guard its copy.

A tier is a server outside the cluster. It holds a *copy* of a version's data under an id that is never reused. No drive
can see that copy, so it is tracked by tasks, which are registers of the system set. A task is always written before the
step that may make it necessary (I25):

    before a copy is uploaded                    an UPLOAD task, in case the record never comes to refer to the copy
    before a record stops referring to a copy    a RELEASE task
    before a record asks for a restore           a RESTORE task

The step has no effect after the task's `until_ms`. A task proves nothing by itself: its worker reads the key's chosen
state, and acts on that (ext.tier). See ADR 49, and docs/formats/tier.md.
"""

import enum

import msgspec
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import DataId, RowKey
from cluster.register.records import BodyRef, KeyState, Part, Tiered, Version


class LocalData(msgspec.Struct, frozen=True):
    """The fields of a version that say what the cluster's own drives hold of it."""

    body: BodyRef | None = None
    parts: tuple[Part, ...] = ()  # their `intro` is set to the ballot of the commit


class SetTiered(msgspec.Struct, frozen=True, kw_only=True):
    """Changes where the data of a version is, without creating a new version.

    Attributes:
        version_ballot: Identifies the version.
        since: The `changed` of the version's Tiered, or None if it has none. Otherwise the mutation has no effect.
        until_ms: The mutation has no effect after this hybrid time.
        tiered: The new value, whose `changed` is set to the ballot of the commit.
        local: Replaces the local data, unless it is None. The parts of a long list must have an `intro` above `since`.
        attributes: Replace the version's attributes, unless they are None.
    """

    version_ballot: Ballot
    since: Ballot | None
    until_ms: int
    tiered: Tiered
    local: LocalData | None = None
    attributes: bytes | None = None


def apply_tiered(mutation: SetTiered, base: KeyState, ballot: Ballot) -> KeyState | None:
    """Returns the state after the mutation is applied to `base` at `ballot`, or None if it no longer applies.

    That is so if the version is gone, if the deadline has passed, or if its data has been moved since the caller read
    it.
    """
    old = next(
        (version for version in base.versions if version.version_ballot == mutation.version_ballot),
        None,
    )
    if old is None or ballot.hlc > mutation.until_ms:
        return None
    last_change = None if old.tiered is None else old.tiered.changed
    if mutation.since != last_change:
        return None
    new = replace(old, tiered=replace(mutation.tiered, changed=ballot))
    if mutation.local is not None:
        parts = tuple(replace(part, intro=ballot) for part in mutation.local.parts)
        new = replace(new, body=mutation.local.body, parts=parts)
    if mutation.attributes is not None:
        new = replace(new, attributes=mutation.attributes)
    return replace(
        base, versions=tuple(new if version is old else version for version in base.versions)
    )


def final_below(version: Version) -> Ballot:
    """Returns a ballot such that a part introduced up to it, which the version lacks, will never belong to it.

    That is normally the version ballot, because the copies that a later move or restore has proposed without success
    may be proposed again. They cannot once the version has become cold, so the ballot of that change applies then.
    """
    tiered = version.tiered
    return tiered.changed if tiered is not None and version.is_cold else version.version_ballot


class Release(msgspec.Struct, frozen=True):
    """The permission to drop the references to these copies until a hybrid time, because they have RELEASE tasks."""

    copies: frozenset[DataId] = frozenset()
    until_ms: int = 0


NO_RELEASE = Release()


def find_unreleased(
    old: KeyState, new: KeyState, release: Release, ballot: Ballot
) -> tuple[Version, ...]:
    """Returns the versions of `old` whose copies on a tier `new` would drop at `ballot` without a RELEASE task.

    `release` names the copies that have such a task. It counts only until its deadline.
    """
    tiered = [(version, version.tiered) for version in old.versions if version.tiered is not None]
    if not tiered:
        return ()
    allowed = {version.tiered.copy_id for version in new.versions if version.tiered is not None}
    if ballot.hlc <= release.until_ms:
        allowed |= release.copies
    return tuple(version for version, copy in tiered if copy.copy_id not in allowed)


class TaskKind(enum.IntEnum):
    """The step before which a task was written."""

    UPLOAD = 1
    RELEASE = 2
    RESTORE = 3


class TaskQueue(enum.Enum):
    """The two queues of a tier. A long restore must not delay deletions."""

    CLEANUP = "cleanup"
    RESTORE = "restore"


class TierTask(msgspec.Struct, frozen=True, array_like=True):
    """A durable reminder to compare a copy with the version that it was made for."""

    kind: TaskKind
    tier: str
    copy_id: DataId
    owner: RowKey  # the key's own register
    reserved: int  # always 0
    version_id: bytes | None
    until_ms: int  # hybrid time after which the step that the task guards has no effect
    bucket: str = ""  # its name, only in a RESTORE task, whose steps are announced to subscribers

    @property
    def queue(self) -> TaskQueue:
        """The queue in which the task waits."""
        return TaskQueue.RESTORE if self.kind is TaskKind.RESTORE else TaskQueue.CLEANUP


_task_decoder = msgspec.msgpack.Decoder(TierTask)


def queue_position(tier: str, queue: TaskQueue, due_ms: int | None = None) -> bytes:
    """Returns the prefix of the names of a queue's registers, or of those that are due at this hybrid time."""
    prefix = f"tier/{tier}/{queue.value}/".encode()
    return prefix if due_ms is None else b"%s%012x" % (prefix, max(due_ms, 0))


def task_name(task: TierTask, due_ms: int, unique: bytes) -> bytes:
    """Returns the name of a new system register for a task. The names of a queue sort by their due times."""
    return queue_position(task.tier, task.queue, due_ms) + b"-" + unique.hex().encode()


def encode_task(task: TierTask) -> Version:
    """Returns the value of a task's register. It has no body, so that a scan returns all of it."""
    return Version(
        version_id=None,
        delete_marker=False,
        version_ballot=BALLOT_ZERO,
        op_hlc=0,
        size=0,
        etag="",
        attributes=msgspec.msgpack.encode(task),
        mtime_ms=0,
    )


def decode_task(value: Version) -> TierTask:
    """Decodes the result of encode_task."""
    return _task_decoder.decode(value.attributes)
