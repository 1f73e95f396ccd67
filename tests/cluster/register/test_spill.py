"""Versions move between a key's record and its spill registers, and clients see one plain list."""

import attrs
from hypothesis import given, settings, strategies as st
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import BucketId, DataId, OpId, UploadId
from cluster.register import spill
from cluster.register.keys import object_row, owner_row, spill_oldest, spill_row, spills_from
from cluster.register.mutations import (
    DeleteVersion,
    PutVersion,
    SetAttributes,
    Unchanged,
    apply_mutation,
    check_not_moved,
    record_data,
    removed_data,
)
from cluster.register.records import (
    EMPTY,
    Applied,
    BodyId,
    BodyRef,
    CompletedUpload,
    KeyState,
    Move,
    Spilled,
)
from cluster.register.spill import CloseSpill, FillSpill, MoveVersions
from tests.support.register.samples import template

KEY = object_row(BucketId(b"b" * 16), b"key")
TTL_MS = 1000


@attrs.define
class Registers:
    """The registers of one key. Every step of a move is remembered, so that it can be taken again, late."""

    states: dict = attrs.field(factory=dict)
    steps: list = attrs.field(factory=list)
    garbage: set = attrs.field(factory=set)
    now: int = 1000

    def commit(self, row, mutation):
        """Returns the state after a commit, or None if another register decides."""
        self.now += 1
        base = self.states.get(row, EMPTY)
        if check_not_moved(mutation, base) is not None:
            return None
        after = apply_mutation(mutation, base, Ballot(self.now, 0, 1))
        if isinstance(after, Unchanged):
            return base
        removed = removed_data(base, after)
        self.garbage.update(removed)
        applied = Applied(OpId(b"o" * 16), Ballot(self.now, 0, 1), removed)
        self.states[row] = replace(after, ring=(applied,))
        return self.states[row]

    def take(self, row, step):
        self.steps.append((row, step))
        return self.commit(row, step)

    def move(self):
        """Takes the next step of the current move, and returns whether there was one."""
        state = self.states.get(KEY, EMPTY)
        spilled = state.spilled
        if spilled is None or spilled.move is Move.NONE:
            return False
        if spilled.move is Move.OUT:
            leaving = spill.leaving_versions(state)
            row = spill_row(KEY, leaving[-1].order, spilled.changed)
            self.take(row, FillSpill(versions=leaving, until_ms=self.now + TTL_MS))
            after = Spilled(spilled.edge, spilled.edge, BALLOT_ZERO)
            drops = frozenset(version.order for version in leaving)
            self.take(KEY, MoveVersions(since=spilled.changed, spilled=after, drops=drops))
        elif spilled.move is Move.BACK:
            closed, low = self.take(spilled.row, CloseSpill()), spill_oldest(spilled.row)
            after = replace(spilled, below=low, edge=low, move=Move.DROP)
            step = MoveVersions(since=spilled.changed, spilled=after, brings=closed.versions)
            self.take(KEY, step)
        else:
            self.take(spilled.row, CloseSpill(empty=True))
            after = replace(spilled, move=Move.NONE, row=b"")
            self.take(KEY, MoveVersions(since=spilled.changed, spilled=after))
        return True

    def spills(self, order):
        """Returns the non-empty spill registers, starting at this order key."""
        start, stop = spills_from(KEY, order)
        return [r for r in sorted(self.states) if start <= r < stop and self.states[r].versions]

    def change(self, version_ballot, mutation):
        """Changes a named version in the register that has it, as `change_version` does."""
        while (after := self.commit(KEY, mutation)) is None:
            state = self.states[KEY]
            if self.move():
                continue
            below = state.spilled.below
            if version_ballot is not None and version_ballot.pack() < below:
                return self.commit(self.spills(version_ballot.pack())[0], mutation)
            rows = self.spills(below)
            after = replace(state.spilled, move=Move.BACK, row=rows[0]) if rows else None
            self.take(KEY, MoveVersions(since=state.spilled.changed, spilled=after))
        return after

    def purge(self):
        """Purges old tombstones, as would happen much later."""
        self.now += 2 * TTL_MS
        self.states = {row: s for row, s in self.states.items() if not s.is_tombstone}

    def versions(self):
        """Returns the versions that a listing would show."""
        state = self.states.get(KEY, EMPTY)
        found = list(state.versions)
        if state.spilled is not None:
            below = state.spilled.below
            for row in self.spills(below):
                found += self.states[row].versions if spill_oldest(row) < below else ()
        return sorted(found, key=lambda version: version.version_ballot, reverse=True)


KINDS = [
    "put",
    "put",
    "put",
    "put",
    "null",
    "newest",
    "any",
    "tag",
    "step",
    "step",
    "late",
    "purge",
]
STEPS = st.lists(st.tuples(st.sampled_from(KINDS), st.integers(0, 1000)), max_size=60)


@settings(max_examples=150)
@given(STEPS, st.sampled_from([(1, 1), (2, 1), (4, 2)]))
def test_moving_versions_appear_as_one_list_and_keep_their_data(steps, sizes):
    usual = spill.MOST_VERSIONS, spill.KEPT_VERSIONS
    spill.MOST_VERSIONS, spill.KEPT_VERSIONS = sizes
    try:
        run(steps)
    finally:
        spill.MOST_VERSIONS, spill.KEPT_VERSIONS = usual


def run(steps):
    registers, model = Registers(), []  # newest first: (version ballot, whether it has an id, tag)
    for number, (kind, pick) in enumerate(steps):
        match kind:
            case "put" | "null":
                named = kind == "put"
                version = template("v", data=DataId(b"%016d" % number))
                state = registers.commit(KEY, PutVersion(version=version, named=named))
                model = [entry for entry in model if named or entry[1]]
                model.insert(0, (state.versions[0].version_ballot, named, b""))
            case "newest" | "any" if model:
                version_ballot, named, _ = gone = model[
                    0 if kind == "newest" else pick % len(model)
                ]
                name = version_ballot.pack() if named else None
                registers.change(version_ballot if named else None, DeleteVersion(version_id=name))
                model.remove(gone)
            case "tag" if model:
                at = pick % len(model)
                version_ballot, named, _ = model[at]
                tag = b"%d" % number
                registers.change(
                    version_ballot, SetAttributes(version_ballot=version_ballot, attributes=tag)
                )
                model[at] = (version_ballot, named, tag)
            case "step":
                registers.move()
            case "late" if registers.steps:
                registers.commit(*registers.steps[pick % len(registers.steps)])
            case "purge":
                registers.purge()
        shown = registers.versions()
        assert [(v.version_ballot, v.version_id is not None, v.attributes) for v in shown] == model
        state = registers.states.get(KEY, EMPTY)
        assert [v.version_ballot for v in state.versions[:1]] == [entry[0] for entry in model[:1]]
        assert not registers.garbage & record_data(KeyState(versions=tuple(shown)))


def test_the_spill_register_of_a_version_can_be_found_by_name():
    rows = [spill_row(KEY, Ballot(at, 0, 1).pack(), Ballot(at + 9, 0, 1)) for at in (30, 20, 10)]
    assert rows == sorted(rows)
    for version_ballot, first in ((35, 0), (30, 0), (29, 1), (10, 2)):
        start, stop = spills_from(KEY, Ballot(version_ballot, 0, 1).pack())
        assert [row for row in rows if start <= row < stop] == rows[first:]
    assert {owner_row(row) for row in rows} == {KEY}
    assert spill_oldest(rows[0]) == Ballot(30, 0, 1).pack()


def test_long_part_lists_leave_a_record_soon():
    state = EMPTY
    for number in range(3):
        body = BodyRef(BodyId(b"%016d" % number), spill.MOST_BODY_BYTES // 2, bytes(16), count=9000)
        put = PutVersion(version=template("v", body=body), named=True)
        state = apply_mutation(put, state, Ballot(1000 + number, 0, 1))
    assert [version.version_ballot.hlc for version in spill.leaving_versions(state)] == [1001, 1000]


def test_a_very_long_record_spills_into_registers_of_bounded_size():
    ids = [number.to_bytes(16) for number in range(1000, 0, -1)]
    versions = tuple(replace(template("v"), version_id=version_id) for version_id in ids)
    state, moved = spill.spill_when_long(KeyState(versions), BALLOT_ZERO), ()
    while state.spilled.move is Move.OUT:
        leaving, edge = spill.leaving_versions(state), state.spilled.edge
        assert len(leaving) <= spill.MOST_LEAVING
        drops = frozenset(version.order for version in leaving)
        step = MoveVersions(
            since=BALLOT_ZERO, spilled=Spilled(edge, edge, BALLOT_ZERO), drops=drops
        )
        state, moved = apply_mutation(step, state, BALLOT_ZERO), leaving + moved
    assert (len(state.versions), state.versions + moved) == (spill.KEPT_VERSIONS, versions)


def test_an_upload_whose_version_may_have_moved_keeps_its_parts():
    def done(number):
        ballot = Ballot(number, 0, 1)
        return CompletedUpload(UploadId(b"%016d" % number), ballot, "", ballot.pack())

    few = KeyState(
        done=(done(5), done(20)),
        spilled=Spilled(Ballot(10, 0, 1).pack(), Ballot(10, 0, 1).pack(), BALLOT_ZERO),
    )
    assert spill.may_have_moved(done(5).upload_id, few)
    assert not spill.may_have_moved(done(20).upload_id, few)
    assert not spill.may_have_moved(done(7).upload_id, few)  # it was aborted
    many = replace(few, done=tuple(map(done, range(20, 36))))
    assert spill.may_have_moved(
        done(7).upload_id, many
    )  # it may have been completed, and forgotten
    assert not spill.may_have_moved(done(7).upload_id, replace(many, spilled=None))
