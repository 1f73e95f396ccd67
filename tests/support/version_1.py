"""Reproduces what only version 1.0 created, namely added sets and bodies outside their home set."""

from contextlib import aclosing, contextmanager

from msgspec.structs import replace

from cluster.base.clock import MAX_HLC
from cluster.drives.drive import STAGING
from cluster.erasure.profile import Profile
from cluster.layout.document import Pool
from cluster.layout.partitions import Code, DriveRef, Partition, Position
from cluster.layout.quorum import Quorum
from cluster.objects.model import BodySummary, PutRequest
from cluster.objects.read.get import StoredObject
from cluster.objects.read.source import object_source
from cluster.objects.write import sharded_put
from cluster.objects.write.sharded_put import TargetChoice, _store
from cluster.register import mutations
from cluster.register.records import make_part_list
from cluster.register.tiering import LocalData, SetTiered
from cluster.topology.changes.positions import (
    change_positions,
    exceeds_machine_limit,
    next_epoch,
    position_at,
    refuse_used,
)
from cluster.topology.changes.refusals import (
    ChangeInFlightError,
    DriveInUseError,
    TooFewRemainError,
    TooManyPositionsError,
    WrongStepError,
)
from cluster.topology.formation import interleave
from tests.support.sim.mutants import replaced


def add_pool(layout, name, drives_of, profile=None):
    """Returns the layout with a pool of new sets that are already in use. Raises LayoutRefusedError."""
    _refuse_in_flight(layout)
    pools = layout.pools or (Pool("", tuple(layout.by_set)),)
    if any(pool.name == name for pool in pools):
        raise DriveInUseError(f"there is a pool named {name!r}")
    for node, drives in drives_of.items():
        for drive in drives:
            refuse_used(layout, DriveRef(drive, node))
    profile = profile or Profile(layout.k, layout.m)
    refs, epoch = interleave(drives_of, layout.machines), layout.epoch + 1
    positions = [Position(ref.drive, ref.node, since=epoch, vote_since=epoch) for ref in refs]
    sets = tuple(
        Partition(set_id, tuple(positions[start : start + profile.n]), Code(profile.k, profile.m))
        for set_id, start in enumerate(
            range(0, len(refs), profile.n), layout.partitions[-1].set_id + 1
        )
    )
    pool = Pool(name, tuple(one.set_id for one in sets))
    return next_epoch(layout, partitions=layout.partitions + sets, pools=(*pools, pool))


def _refuse_in_flight(layout):
    positions = [position for one in layout.partitions for position in one.positions]
    if any(position.learner is not None or not position.voting for position in positions):
        raise ChangeInFlightError("a position is changing")
    if layout.system_next or layout.system_previous:
        raise ChangeInFlightError("the system set is changing")


@contextmanager
def bodies_go_to(choose_set):
    """Within this block, a new body goes to the set `choose_set(context, ref)` instead of that of its register."""
    partition = None

    async def store(upload, head):
        nonlocal partition
        context, ref = upload.context, upload.ref
        partition = context.partition_for(choose_set(context, ref), ref.row)
        return await _store(upload, head)  # chooses its target before it first waits

    def choose_target(context, _, *arguments, **options):
        return TargetChoice(context, partition, *arguments, **options)

    with (
        replaced(sharded_put, "_store", lambda _: store),
        replaced(sharded_put, "TargetChoice", lambda _: choose_target),
    ):
        yield


def bodies_leave_weak_sets():
    """Within this block, a new body goes to the set that lacks the fewest drives, and by preference to its home set."""

    def choose(context, ref):
        def count_lacking(set_id):
            return sum(drive.state not in STAGING for drive in context.drives_of(set_id))

        used = [one.set_id for one in context.layout().partitions if one.is_used]
        return min([ref.set_id, *used], key=count_lacking)

    return bodies_go_to(choose)


async def move_body(context, ref, version, set_id):
    """Copies all parts of a version to another set, and lets the record refer to the copies instead."""
    stored, copies, offset = StoredObject(context, ref, version, {}), [], 0
    with bodies_go_to(lambda *_: set_id):
        for part in await stored.parts():
            copies.append(await _copy_part(context, ref, stored, offset, part))
            offset += part.size
    context.clock.advance_past(version.version_ballot)
    intro = context.clock.tick()
    parts = tuple(replace(copy, intro=intro) for copy in copies)
    body, bodies = (None, {}) if version.body is None else make_part_list(parts)
    move = SetTiered(
        version_ballot=version.version_ballot, since=None, until_ms=MAX_HLC, tiered=None,
        local=LocalData(body, () if body else parts),
    )  # fmt: skip
    with replaced(mutations, "apply_tiered", lambda _: _apply_move):
        assert (await context.registers.commit(ref, move, bodies=bodies)).wrote


async def _copy_part(context, ref, stored, offset, part):
    summary = BodySummary(etag=part.etag, attributes=part.attributes)
    async with aclosing(await object_source(stored, offset, offset + part.size)) as source:
        request = PutRequest(source=source, summarize=lambda _: summary)
        copy, _ = await sharded_put.store_shards(context, ref, request, bytearray(), part.number)
    return copy


def _apply_move(move, base, ballot):
    """Replaces the local data of a version as a restore does, but without a tier."""
    parts = tuple(replace(part, intro=ballot) for part in move.local.parts)
    versions = (
        replace(one, body=move.local.body, parts=parts)
        if one.version_ballot == move.version_ballot
        else one
        for one in base.versions
    )
    return replace(base, versions=tuple(versions))


def begin_move(layout, target, to, *, force=False):
    """Designates the successor of a working drive, as `drive retire` did, under the conditions that it had."""
    old = position_at(layout, target)
    if old.learner is not None:
        raise ChangeInFlightError(f"{target} is about to move to another drive: wait")
    refuse_used(layout, to)
    if not force and exceeds_machine_limit(layout, target, to.node):
        raise TooManyPositionsError(
            f"{target} would share a machine with too many others: force it"
        )
    if old.previous is not None or not old.data_complete:
        raise WrongStepError(f"{target} is not complete: wait")
    others = [one for one in layout.partition(target.partition).positions if one is not old]
    if not all(one.is_settled for one in others):
        raise ChangeInFlightError(f"the set of {target} is not complete: wait")
    if len(others) < Quorum(len(others) + 1).accept:
        raise TooFewRemainError(f"the set of {target} needs all its drives: copy the objects")
    return change_positions(layout, {target: lambda *_: replace(old, learner=to)})


def cancel_move(layout, target):
    """Reverts `begin_move`, as `drive keep` did."""
    old = position_at(layout, target)
    if old.learner is None:
        raise WrongStepError(f"no move of {target} can be cancelled: begin one")
    return change_positions(layout, {target: lambda *_: replace(old, learner=None)})
