"""The oracle, the space check and the liveness check each detect a missing safeguard."""

import pytest
import trio

from cluster.drives.drive import DriveState
from cluster.engine.rows.queues.reference_checks import ReferenceChecks
from cluster.engine.rows.register_rows import RegisterRows
from cluster.engine.rows.superseded import SupersededData
from cluster.healing.anti_entropy import scan as anti_entropy_scan, tombstones
from cluster.healing.anti_entropy.pages import ScannedPage
from cluster.healing.row_repair import Copier
from cluster.objects.write import sharded_put, target_choice
from cluster.register import acceptor
from cluster.register.anti_entropy import GetBallots, HeldBallots
from cluster.rpc.operations import OpenOperations
from tests.sim.seeds import find_violation
from tests.support.drives.memory import drive
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim import cluster, single_node
from tests.support.sim.cluster import NODES
from tests.support.sim.content import part_request, put_request
from tests.support.sim.quiet import quiet_world
from tests.support.sim.run import simulate

pytestmark = [pytest.mark.sim, pytest.mark.slow]


@pytest.mark.long
def test_committing_a_body_before_enough_shards_are_durable_is_caught(monkeypatch):
    monkeypatch.setattr(target_choice, "needed_shards", lambda *_: 1)
    monkeypatch.setattr(sharded_put, "_can_commit", lambda *_: True)
    find_violation(cluster.scenario, range(20), "I4")


def test_modifying_a_stored_shard_is_caught(monkeypatch):
    keep_shard = MemoryDrive.keep_shard

    async def rewrite(self, header, shard, **how):
        await keep_shard(self, header, shard, **how)
        key = (header.data_id, header.position)
        for other in self.disk.shards.keys() - {key}:
            self.disk.shards[other] = shard

    monkeypatch.setattr(MemoryDrive, "keep_shard", rewrite)
    find_violation(single_node.scenario, range(20), "I6")


async def deleted_while_a_node_is_away(rng, trace):
    """Deletes a key while a node is isolated, until the tombstone is old enough to be purged."""
    async with quiet_world(rng, trace, delay=0.001, commit=0.001) as (world, bucket):
        store = world.processes[NODES[0]].store
        await store.put(bucket, b"key", put_request((1, 1), rng))
        for other in NODES[:2]:
            world.network.partition(other, NODES[2])
        await trio.sleep(5)
        await store.delete(bucket, b"key")
        world.oracle.check_invariants()
        world.calendar.advance_wall_clock(1)
        await trio.sleep(20)
        world.oracle.check_invariants()


@pytest.mark.long
def test_purging_a_tombstone_before_all_drives_hold_it_is_caught(monkeypatch):
    ask_each = Copier.ask_each

    async def take_silence_for_yes(self, questions):
        replies = await ask_each(self, questions)
        return [
            HeldBallots([named.ballot for named in request.rows], 0)
            if isinstance(request, GetBallots) and not isinstance(reply, HeldBallots)
            else reply
            for reply, (_, request) in zip(replies, questions, strict=True)
        ]

    simulate(deleted_while_a_node_is_away, seed=1)
    monkeypatch.setattr(Copier, "ask_each", take_silence_for_yes)
    monkeypatch.setattr(tombstones, "ANSWERING", frozenset(DriveState))
    find_violation(deleted_while_a_node_is_away, [1], "I9")


@pytest.mark.long
def test_a_vote_from_a_failed_drive_is_caught(monkeypatch):
    def show(self, seq, reply, answer):
        if seq <= self._commits.durable:
            reply(answer)

    monkeypatch.setattr(drive, "ANSWERING", frozenset(DriveState))
    monkeypatch.setattr(RegisterRows, "reply_when_durable", show)
    find_violation(single_node.scenario, range(4, 64), "I12")


@pytest.mark.long
def test_a_missing_shard_without_a_repair_entry_is_caught(monkeypatch):
    monkeypatch.setattr(acceptor, "_own_parts", lambda holding, parts: ())
    find_violation(cluster.scenario, range(5, 45), "I17")


async def garbage(rng, trace):
    """Overwrites a body and aborts an upload, and checks that both are collected."""
    async with quiet_world(rng, trace, delay=0.001, commit=0.001) as (world, bucket):
        store = world.processes[NODES[0]].store
        for number in (1, 2):
            await store.put(bucket, b"key", put_request((number, 10_000), rng))
        upload = await store.create_upload(bucket, b"key", b"")
        await store.put_part(bucket, b"key", upload, 1, part_request(b"part", rng))
        await store.abort_upload(bucket, b"key", upload)
        await world.check_space()


async def drop_nothing(*_):
    return ScannedPage()


@pytest.mark.long
def test_leaked_data_is_caught(monkeypatch):
    simulate(garbage, seed=1)
    monkeypatch.setattr(SupersededData, "discard", lambda *_, **__: None)
    simulate(garbage, seed=1)  # the scan for unreferenced bodies finds it
    monkeypatch.setattr(ReferenceChecks, "add_unreferenced", lambda *_: None)
    find_violation(garbage, [1], "garbage remains, or drives differ")


def test_leaked_parts_are_caught(monkeypatch):
    monkeypatch.setattr(SupersededData, "_close_upload", lambda self, *_: None)
    monkeypatch.setattr(anti_entropy_scan, "drop_closed_parts", drop_nothing)
    find_violation(garbage, [1], "closed upload")


@pytest.mark.long
def test_a_peer_queue_that_stays_full_is_caught(monkeypatch):
    # also counts finished operations
    monkeypatch.setattr(OpenOperations, "__len__", lambda self: self._next_number)
    find_violation(cluster.scenario, range(8, 68), "did not recover")  # seed 8 has detected it
