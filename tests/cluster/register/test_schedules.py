"""Schedules replay, step by step, faults that random histories find once in 100,000 or less."""

from random import Random

import pytest
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import NodeId, OpId, UploadId, new_data_id
from cluster.layout.quorum import all_vote
from cluster.register.age_rule import Limits
from cluster.register.anti_entropy import GetBallots, Install, Purge, RowAt
from cluster.register.messages import Done, Learn, Query
from cluster.register.mutations import Absent, DeleteVersion, OpenUpload, PutVersion
from cluster.register.proposer import (
    Committed,
    Operation,
    Proposer,
    Retry,
    Send,
    Unknown,
    newest_register,
)
from cluster.register.records import Part, Upload, Version
from tests.cluster.register.history_clients import ROW
from tests.cluster.register.history_drive import Drive, Pull, Stage
from tests.cluster.register.mutants import MUTANTS
from tests.support.sim.checkers import Op, check_key

TTL = 400
T = 10_000  # ms of the hybrid clock
K, N = 2, 3
UPLOAD = Upload(upload_id=UploadId(bytes(16)), created=BALLOT_ZERO, attributes=b"", mtime_ms=0)


class Set:
    """A few drives with immediate message delivery, and the history that their clients saw."""

    def __init__(self, mutant=None, n=N):
        self.limits = Limits(op_ttl_ms=TTL, max_put_ms=TTL, ceiling_lease_ms=0)
        self.mutant, self.n, self.epoch = mutant, n, 1
        self.drives = [Drive(position, self.limits, mutant) for position in range(n)]
        self.ops, self.step = [], 0

    def ask_all(self, message, positions=None):
        asked = range(self.n) if positions is None else positions
        return {position: self.drives[position].answer(message) for position in asked}

    def attempt(self, proposer, ballot, prepare=None, accept=None):
        """Runs one ballot of an operation on these positions, and returns its last step."""
        sent, reach = proposer.begin(ballot, self.epoch, all_vote(self.n)), prepare
        while isinstance(sent, Send):
            replies = self.ask_all(sent.message, reach).items()
            steps = [proposer.on_reply(index, reply, to=ballot) for index, reply in replies]
            sent, reach = next((step for step in steps if step is not None), None), accept
        if isinstance(sent, Committed):
            self.ask_all(Learn(row=ROW, ballot=ballot), accept)
        return sent if sent is not None else proposer.on_timeout()

    def read(self, positions=None, again=None):
        """Reads from these positions. A state not known to be chosen is confirmed at `again`."""
        values = self.ask_all(Query(row=ROW, epoch=self.epoch, bucket_epoch=0), positions)
        best, known = newest_register({i: v.register for i, v in values.items()}, all_vote(self.n))
        state = best.state
        if not known:
            done = self.attempt(proposer(None, b"r", again.hlc), again, prepare=positions)
            assert isinstance(done, Committed)
            state = done.state
        self.saw("get", int(state.live.etag) if state.live else None)
        return state

    def saw(self, kind, value=None):
        self.step += 1
        self.ops.append(Op(kind, b"key", value, start=self.step, end=self.step, outcome="ok"))

    def purge(self, ballot):
        named = [RowAt(ROW, ballot)]
        held = self.ask_all(GetBallots(rows=named, epoch=1)).values()
        assert all(one.ballots == [ballot] for one in held)
        self.ask_all(Purge(rows=named, epoch=1))

    def shards(self, state):
        return [
            sum(part.data_id in drive.shards for drive in self.drives)
            for version in state.versions
            for part in version.parts
        ]


def writer(history, op_hlc):
    """A PUT whose body is durable everywhere."""
    data_id = new_data_id(op_hlc, NodeId(1), Random(1))
    assert set(history.ask_all(Stage(data_id)).values()) == {Done()}
    part = Part(
        number=1, size=1, etag="", attributes=b"", data_id=data_id, intro=BALLOT_ZERO, codec="", reserved=0,
        k=K, m=1, block=1, staged=7, digest_root=b"",
    )  # fmt: skip
    version = Version(
        version_id=None, delete_marker=False, version_ballot=BALLOT_ZERO, op_hlc=op_hlc, size=1, etag="1",
        attributes=b"", mtime_ms=0, parts=(part,),
    )  # fmt: skip
    return proposer(PutVersion(version=version), b"w", op_hlc)


def proposer(mutation, name, op_hlc):
    operation = Operation(
        row=ROW, bucket_epoch=0, op_id=OpId(name * 16), op_hlc=op_hlc, mutation=mutation
    )
    return Proposer(operation, op_ttl_ms=TTL, ring_kept=8)


def test_a_repeated_attempt_that_finds_itself_applied_reports_what_it_replaced():
    """Quotas subtract what `base` held."""
    w = Set()
    before = w.attempt(writer(w, T), Ballot(T, 0, 1)).state
    delete = proposer(DeleteVersion(), b"d", T + 1)
    assert isinstance(w.attempt(delete, Ballot(T + 1, 0, 2), accept=[0]), Retry)
    done = w.attempt(delete, Ballot(T + 2, 0, 2))
    assert (done.version_ballot, done.base) == (Ballot(T + 1, 0, 2), before)


@pytest.mark.parametrize(("between", "is_known"), [(5, True), (8, False)])
def test_a_writer_that_keeps_losing_knows_its_outcome_while_the_rings_overlap(between, is_known):
    w, times = Set(), iter(range(T, T + TTL))
    loser = writer(w, T)
    for _ in range(4):
        w.attempt(loser, Ballot(next(times), 0, 1), accept=[])
        for _ in range(between):
            now = next(times)
            rival = proposer(writer(w, now).operation.mutation, bytes([now - T]), now)
            assert w.attempt(rival, Ballot(now, 0, 2)).wrote
    assert isinstance(w.attempt(loser, Ballot(next(times), 0, 1)), Committed) == is_known


def slow_writer_after_a_purge(mutant, *, first, buried, again):
    """Retries a PUT whose reply was lost, after its object has been read, deleted and purged.

    The tombstone's op ring recorded the operation. Without it, the retry would restore an object
    whose data is gone.
    """
    w = Set(mutant)
    put = writer(w, first.hlc)
    done = w.attempt(put, first)
    assert isinstance(done, Committed)  # the writer does not receive this reply
    putting = Op("put", b"key", 1, start=w.step)
    w.ops.append(putting)
    assert w.shards(w.read()) == [N]
    assert isinstance(w.attempt(proposer(DeleteVersion(), b"d", buried.hlc), buried), Committed)
    w.saw("delete")
    w.purge(buried)
    w.read()
    step = w.attempt(put, again)
    while isinstance(step, Retry):  # the clock sees what the drives refused
        step = w.attempt(put, Ballot(step.low.hlc + 1, 0, again.proposer))
    putting.end = w.step = w.step + 1
    putting.outcome = "unknown" if isinstance(step, Unknown) else "ok"
    state = w.read()
    return check_key(w.ops), all(shards >= K for shards in w.shards(state))


SLOW = {
    # The writer's clock is behind, and that of the purging node is ahead by more than OP_TTL.
    "purge-floor-is-tombstone": {
        "first": Ballot(T, 0, 1),
        "buried": Ballot(T + 10, 0, 2),
        "again": Ballot(T + 20, 0, 1),
    },
    # Everything in one millisecond, and the last try just OP_TTL later: still young enough, and above (b.hlc + OP_TTL,
    # 0, 0).
    "purge-floor-in-mid-millisecond": {
        "first": Ballot(T, 0, 1),
        "buried": Ballot(T, 1, 2),
        "again": Ballot(T + TTL, 1, 1),
    },
}


@pytest.mark.parametrize("mutant", sorted(SLOW))
def test_without_the_full_floor_a_slow_writer_resurrects_a_purged_object(mutant):
    assert mutant in MUTANTS
    assert slow_writer_after_a_purge(mutant, **SLOW[mutant]) == (False, False)
    assert slow_writer_after_a_purge(None, **SLOW[mutant]) == (True, True)


def delete_after_a_replacement(mutant):
    """Deletes a key in a 2+2 set, after a drive that has given a promise is replaced.

    A reader writes the old state back at a high ballot, which drive 3 has promised and one drive
    accepts. The replacement of drive 3 copies from two drives that never saw that ballot, and helps
    to choose a delete at a lower one. A later reader then finds the state that was written back.
    """
    w, far = Set(mutant, n=4), Ballot(T + 5000, 0, 3)
    put = writer(w, T)
    w.attempt(put, Ballot(T, 0, 1))
    w.saw("put", 1)
    rewrite = proposer(None, b"f", far.hlc)
    rewrite.operation = replace(rewrite.operation, rewrite=True)
    assert isinstance(w.attempt(rewrite, far, prepare=[0, 3], accept=[0]), Retry)
    # Drive 3 is gone; all others adopt that.
    new, w.epoch = Drive(3, w.limits, mutant, epoch=2), 2
    new.vote(False)
    w.drives[3] = new
    for drive in w.drives[:3]:
        drive.control.epoch = 2
    # Rows are needed from Qr = 2 drives, and ceilings from Qw = 3.
    for position in (1, 2) if mutant else (1, 2, 0):
        found = w.drives[position].answer(Pull(2))
        held = found.rows[ROW]
        if position:
            pulled = Install(
                row=ROW, ballot=held.ballot, epoch=2, version=1, state=held.state, chosen=held.chosen
            )  # fmt: skip
            assert new.install(pulled) == Done()
        new.acceptor.raise_floor(found.floor)
    new.vote(True)
    delete = proposer(DeleteVersion(), b"d", T + 100)
    step = w.attempt(delete, Ballot(T + 100, 0, 2), prepare=[1, 2], accept=[1, 2, 3])
    if isinstance(step, Committed):
        w.saw("delete")
    w.read([0, 1], again=Ballot(T + 6000, 0, 4))
    return check_key(w.ops)


def test_without_the_ceilings_of_others_a_new_drive_helps_to_choose_an_outranked_ballot():
    assert not delete_after_a_replacement("sync-without-ceilings")
    assert delete_after_a_replacement(None)


def late_accept_at_a_corrupt_row(mutant):
    """Delivers a late ACCEPT to a corrupt row in a 2+1 set.

    Drive 2 accepts a ballot that it never promised, and loses the row, so that only its ceiling
    bounds what it held. A reader's earlier write-back of the older state then arrives. Accepting it
    would hide an acknowledged write.
    """
    w = Set(mutant)
    old, late, new = Ballot(T, 0, 1), Ballot(T + 1000, 0, 2), Ballot(T + 2000, 0, 1)
    assert isinstance(w.attempt(writer(w, T), old, prepare=[0, 1]), Committed)
    w.saw("put", 1)
    rewrite = proposer(None, b"r", late.hlc)
    rewrite.operation = replace(rewrite.operation, rewrite=True)
    sent = rewrite.begin(late, 1, all_vote(N))
    promises = w.ask_all(sent.message, [0, 1]).items()
    (sent,) = [step for i, reply in promises if (step := rewrite.on_reply(i, reply, to=late))]
    delete = proposer(DeleteVersion(), b"d", new.hlc)
    assert isinstance(w.attempt(delete, new, prepare=[0, 1], accept=[0, 2]), Committed)
    w.saw("delete")
    w.drives[2].corrupt(ROW)
    w.ask_all(sent.message, [2])
    w.read([1, 2] if mutant else [0, 1], again=Ballot(T + 3000, 0, 3))
    return check_key(w.ops)


def test_without_a_ceiling_over_accepts_a_corrupt_row_accepts_an_older_ballot():
    assert not late_accept_at_a_corrupt_row("ceiling-of-promises-alone")
    assert late_accept_at_a_corrupt_row(None)


def test_an_operation_as_old_as_its_first_ballot_may_have_been_forgotten():
    """Early promises have a ballot older than the operation, which dates its op ring entry."""
    w = Set()
    now = T + 10 * TTL
    put = writer(w, now)
    put.operation = replace(put.operation, expect=(Absent(),))
    assert isinstance(w.attempt(put, Ballot(T, 0, 1), accept=[0]), Retry)
    other = proposer(OpenUpload(upload=UPLOAD), b"o", now)
    assert isinstance(w.attempt(other, Ballot(now, 0, 2)), Committed)
    # It took effect, and its entry in the op ring was too old to be kept.
    assert w.read().live is not None
    assert w.attempt(put, Ballot(now + 1, 0, 1)) == Unknown()
