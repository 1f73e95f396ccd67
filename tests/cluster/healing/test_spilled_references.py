"""Bodies of versions in spill registers are kept, at each moment of a move, until the version is deleted."""

import pytest
import trio
import xxhash

from cluster.base.clock import BALLOT_ZERO
from cluster.engine.index.rows import CheckKind
from cluster.engine.rows.superseded import SupersededData
from cluster.metadata.register_client import RegisterClient
from cluster.objects.spill.registers import change_version, finish_move
from cluster.objects.write.commit import commit_version, committed_version
from cluster.register import spill
from cluster.register.anti_entropy import FIRST_ROW, ListRows, RowKind
from cluster.register.mutations import DeleteVersion, PutVersion
from cluster.register.order import Insertion
from cluster.register.records import BodyId, BodyRef, Move, Version, encode_parts
from cluster.register.remote_bodies import first_check
from tests.cluster.healing.reference_checks import DAY, make_worker, run, shard_positions
from tests.support.healing.world import world

ALL = [0, 1, 2, 3]


@pytest.fixture(autouse=True)
def short_records(monkeypatch):
    monkeypatch.setattr(spill, "MOST_VERSIONS", 2)
    monkeypatch.setattr(spill, "KEPT_VERSIONS", 1)


async def put(w, *, listed, insertion=None):
    """Puts a further version with a body of its own. Returns its id and its part."""
    part, body, bodies = await w.stage(), None, {}
    if listed:
        data = encode_parts((part,))
        digest = xxhash.xxh3_128_digest(data)
        body = BodyRef(id=BodyId(digest), size=len(data), digest=digest, count=1)
        bodies = {body.id: data}
    version = Version(
        version_id=None, delete_marker=False, version_ballot=BALLOT_ZERO, op_hlc=0, size=10, etag="v", attributes=b"",
        mtime_ms=0, body=body, parts=() if listed else (part,),
    )  # fmt: skip
    mutation = PutVersion(version=version, named=True, insertion=insertion)
    done = await commit_version(w.registers, w.ref(), mutation, expect=(), bodies=bodies)
    return committed_version(done, mutation).version_id, part


async def put_spilled(w, count, *, listed=False):
    """Puts versions of which all but the newest one move out. `listed`: every other one has its parts in a list."""
    made = []
    for number in range(count):
        made.append(await put(w, listed=listed and number % 2 == 0))
        await finish_move(w.registers, w.ref())
    return made


async def delete(w, version_id):
    await change_version(w.registers, w.ref(), version_id, DeleteVersion(version_id=version_id), ())


async def ask_about(w, parts):
    """Runs reference checks for these bodies, as if no drive had found a record that names them."""
    for position, drive in enumerate(w.drives):
        checks = [first_check(part.data_id, w.ref().row, positions=1 << position) for part in parts]
        await drive.check_references(checks)
    await make_worker(w).check()
    await trio.sleep(2)
    await w.collect()


async def test_a_drive_finds_old_versions_in_their_registers_by_itself(autojump_clock):
    async with world() as w:
        made = await put_spilled(w, 7)
        await trio.sleep(DAY)
        rows = ListRows(kind=RowKind.CHOSEN, start=FIRST_ROW, stop=None, limit=9, epoch=1)
        for position in ALL:
            await w.ask(position, rows)  # chosen flags are durable by then
        await w.collect()
        await trio.sleep(1)
        assert [await d.reference_checks.due(CheckKind.OWN) for d in w.drives] == [[]] * 4
        assert [shard_positions(w, part) for _, part in made] == [ALL] * 7


async def test_bodies_stay_at_each_step_of_a_move_until_their_version_is_deleted(
    autojump_clock, monkeypatch
):
    commit, left, moves = RegisterClient.commit, {}, set()

    async def watched(self, ref, mutation, **options):
        """Checks the references of all bodies after each commit."""
        done = await commit(self, ref, mutation, **options)
        # The record is so new that it excludes old bodies which it does not name.
        spilled = (await self.confirm(w.ref(), rewrite=True)).state.spilled
        moves.add(spilled and spilled.move)
        await ask_about(w, left.values())
        assert [shard_positions(w, part) for part in left.values()] == [ALL] * len(left)
        return done

    async with world() as w:
        made = await put_spilled(w, 4, listed=True)
        await trio.sleep(DAY)
        monkeypatch.setattr(RegisterClient, "commit", watched)
        left.update(made)
        made += await put_spilled(w, 1)
        late = Insertion(order=made[0][0][:-1] + b"\xff")  # between the two oldest versions
        made.insert(1, await put(w, listed=True, insertion=late))
        left.update(made)
        await finish_move(w.registers, w.ref())
        for version_id, part in reversed(made):  # so the older ones come back
            del left[version_id]
            await delete(w, version_id)
            await trio.sleep(2)
            await w.collect()
            assert shard_positions(w, part) == []
    assert moves >= set(Move)


async def test_a_body_stays_when_its_version_moves_while_it_is_searched(
    autojump_clock, monkeypatch
):
    """The record was read before the version came back to it, and the spill registers after it had left them."""
    read, moving = RegisterClient.read, []

    async def late(self, ref, **options):
        reading = await read(self, ref, **options)
        while moving:
            await delete(w, moving.pop())
        return reading

    async with world() as w:
        *old, (newest, _) = await put_spilled(w, 3)
        parts = [part for _, part in old]
        await trio.sleep(DAY)
        await w.registers.confirm(w.ref(), rewrite=True)
        monkeypatch.setattr(RegisterClient, "read", late)
        moving.append(newest)
        await ask_about(w, parts)
        assert not moving
        assert len((await w.registers.read(w.ref())).state.versions) == 2  # they are back
        assert [shard_positions(w, part) for part in parts] == [ALL] * 2


async def test_the_scan_finds_the_body_of_a_deleted_old_version(autojump_clock, monkeypatch):
    """As after a crash between the deletion and the removal of its data."""
    async with world() as w:
        made = await put_spilled(w, 4)
        gone, part = made.pop(1)
        monkeypatch.setattr(SupersededData, "discard", lambda *_, **__: None)
        await delete(w, gone)
        await trio.sleep(DAY)
        assert shard_positions(w, part) == ALL
        await run(w)
        assert shard_positions(w, part) == []
        assert [shard_positions(w, kept) for _, kept in made] == [ALL] * 3
