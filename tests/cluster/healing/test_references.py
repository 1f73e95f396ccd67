"""Shards are collected when no state refers to them or ever will, and no others."""

import trio

from cluster.engine.index.rows import CheckKind
from cluster.metadata.register_client import RegisterClient
from cluster.register.records import encode_parts
from tests.cluster.healing.reference_checks import DAY, run, shard_positions
from tests.support.healing.world import world


async def test_a_staged_but_uncommitted_body_is_removed_after_a_day(autojump_clock):
    async with world() as w:
        part = await w.stage()
        kept = await w.stage(b"kept")
        await w.put(b"kept", parts=(kept,))
        await trio.sleep(DAY / 2)
        await run(w)
        assert len(shard_positions(w, part)) == 4
        await trio.sleep(DAY / 2 + 600)
        before = w.clock.tick()
        await run(w)
        assert shard_positions(w, part) == []
        assert len(shard_positions(w, kept)) == 4
        # The owner was fenced: no proposal from before can introduce the body any more.
        assert (await w.registers.read(w.ref())).ballot > before


async def test_a_body_with_an_undecided_commit_is_kept_or_fenced_out(autojump_clock):
    """An ACCEPT reached only one drive: the write-back either completes it, or excludes it for good."""
    async with world() as w:
        part = await w.stage()
        with w.hung(1, 2, 3):
            with trio.move_on_after(1):
                await w.put(parts=(part,))
        await trio.sleep(DAY)
        await run(w)
        is_there = bool((await w.registers.read(w.ref())).state.versions)
        assert len(shard_positions(w, part)) == (4 if is_there else 0)


async def test_parts_of_open_uploads_and_of_long_lists_are_kept(autojump_clock):
    async with world() as w:
        await w.open_upload()
        part = await w.stage()
        listed = await w.stage(b"long")
        await w.put(b"long", listed=encode_parts((listed,)))
        await trio.sleep(DAY)
        await run(w, rounds=2)
        assert len(shard_positions(w, part)) == len(shard_positions(w, listed)) == 4


async def test_without_a_quorum_nothing_is_removed(autojump_clock):
    async with world() as w:
        part = await w.stage()
        await trio.sleep(DAY)
        with w.hung(1, 2):
            await run(w)
        assert len(shard_positions(w, part)) == 4
        await trio.sleep(600)
        await run(w)
        assert shard_positions(w, part) == []


async def test_a_register_is_read_once_for_all_of_its_bodies(autojump_clock, monkeypatch):
    reads, read = [], RegisterClient.read

    async def count(self, ref, **options):
        reads.append(ref.row)
        return await read(self, ref, **options)

    async with world() as w:
        await w.open_upload()
        for _ in range(20):
            await w.stage()
        await trio.sleep(DAY)
        monkeypatch.setattr(RegisterClient, "read", count)
        await run(w)
        assert reads == [w.ref().row]
        assert not await w.drives[0].reference_checks.due(CheckKind.OWN)
