"""Decides whether old bodies are garbage if their drive cannot tell the set of their key (I7).

A drive with several sets knows the set of a shard only from the key's row or from a reference check. The shard of an
upload that was never committed may have neither. Its register cannot simply be read and fenced in each set, because
that would store a row in the wrong ones (see `is_in_set`). There are two cases instead:

- One set has the key. That is its home, and the body is decided like any other.
- No drive has the key. Every drive of its partition, in every set, then promises a fresh ballot. No state exists that a
  later proposal could complete, no lower ballot can be accepted any more, and the age rule refuses the body at all
  higher ones. This proves as much as an empty state that is chosen at that ballot, and stores no row.
"""

from collections.abc import Collection, Iterable

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import DataId, DriveId, RowKey
from cluster.drives.drive import ANSWERING, Drive
from cluster.engine.hosted_drive import HostedDrive
from cluster.engine.rows.queues.reference_checks import CHECKS_AT_A_TIME, ReferenceChecks
from cluster.healing.references import decide_bodies
from cluster.healing.row_repair import for_each
from cluster.healing.settings import HealingSettings, healing_ref, is_settled
from cluster.metadata.queries import ask_each
from cluster.metadata.register_client import RegisterClient
from cluster.metadata.scan import Scanner, Span
from cluster.register.age_rule import is_collectable
from cluster.register.eras import ANY_EPOCH
from cluster.register.messages import Nack, Prepare, Promise
from cluster.register.partitions import partition_of
from cluster.register.records import BOTTOM, Register
from cluster.register.remote_bodies import BodyVerdict, first_check

_TRIES = 2  # the first ballot may be below a drive's floor


async def collect_homeless_bodies(
    registers: RegisterClient, drives: Iterable[HostedDrive], settings: HealingSettings
) -> bool:
    """Collects the garbage among the bodies whose set a drive cannot tell. Returns whether there may be more."""
    by_owner: dict[RowKey, dict[DataId, list[ReferenceChecks]]] = {}
    more = False
    for drive in drives:
        if (keeper := drive.reference_checks) is not None:
            found = keeper.take_homeless()
            for data_id, owner in found.items():
                by_owner.setdefault(owner, {}).setdefault(data_id, []).append(keeper)
            more = more or len(found) == CHECKS_AT_A_TIME

    async def collect(owner: RowKey) -> None:
        garbage = await find_garbage(registers, owner, by_owner[owner], settings)
        for data_id in () if registers.layout().is_gc_paused else garbage:
            for keeper in by_owner[owner][data_id]:
                keeper.collect_homeless(data_id)

    await for_each(list(by_owner), settings.at_once, collect)
    return more


async def find_garbage(
    registers: RegisterClient, owner: RowKey, bodies: Collection[DataId], settings: HealingSettings
) -> list[DataId]:
    """Returns those of a key's bodies that are provably garbage now. Raises ClusterError."""
    for set_id in registers.layout().by_set:
        if await is_in_set(registers, set_id, owner):
            checks = [first_check(one, owner, set_id, set_id=set_id) for one in bodies]
            verdicts = await decide_bodies(registers, checks, settings.limits)
            judged = zip(bodies, verdicts, strict=True)
            return [one for one, verdict in judged if verdict is BodyVerdict.COLLECT]
    ballot = await _fence_absent_row(registers, owner, settings.round_seconds)
    if ballot is None:
        return []
    empty = Register(ballot=ballot, state=BOTTOM.state, chosen=True)
    return [
        one
        for one in bodies
        if is_collectable(empty, one, seen_chosen=False, limits=settings.limits)
    ]


async def is_in_set(registers: RegisterClient, set_id: int, row: RowKey) -> bool:
    """Returns whether a set has a row that is not a tombstone. Raises ClusterError.

    A register must never be read in a set that may be the wrong one. Drives that hold both sets would return it, and
    the read could write it back under that set. A scan returns only the rows of its own set.
    """
    epoch = healing_ref(row, set_id).bucket_epoch
    span = Span(start=row, stop=RowKey(row + b"\0"), bucket_epoch=epoch, owner=row)
    found, _ = await Scanner(registers).scan([set_id], span, 1, only_live=False)
    return bool(found)


async def _fence_absent_row(
    registers: RegisterClient, row: RowKey, seconds: float
) -> Ballot | None:
    """Returns a ballot that all drives which could hold a row have promised without having it, or None."""
    for _ in range(_TRIES):
        layout = registers.layout()
        ballot = registers.clock.tick()
        # A drive with several sets promises a ballot only once, and that promise holds in all of them.
        requests: dict[DriveId, tuple[Drive, Prepare]] = {}
        for set_id in layout.by_set:
            partition = partition_of(layout.masks, set_id, row)
            drives = registers.members_of(partition).drives
            if not is_settled(layout, partition) or any(d.state not in ANSWERING for d in drives):
                return None
            request = Prepare(
                row=row, ballot=ballot, epoch=layout.epoch, bucket_epoch=ANY_EPOCH, set_id=set_id
            )
            requests |= {drive.drive_id: (drive, request) for drive in drives}
        replies = await ask_each(list(requests.values()), registers.timer, seconds)
        if all(isinstance(one, Promise) and one.register.ballot == BALLOT_ZERO for one in replies):
            return ballot
        lows = [one.low for one in replies if isinstance(one, Nack)]
        if not lows:
            break
        registers.clock.advance_past(max(lows))
    return None
