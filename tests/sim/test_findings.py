"""Regression tests for bugs that the simulator has found."""

from functools import partial

import attrs
import pytest
import trio
import trio.testing
from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.base.errors import (
    ClusterError,
    CorruptRowError,
    NotEmptyError,
    QuorumError,
    UnavailableError,
)
from cluster.base.ids import BucketId, DataId, DriveId
from cluster.healing import scheduler as service
from cluster.healing.anti_entropy.missing_rows import DeliveredHints, FilledRows
from cluster.layout.partitions import SYSTEM
from cluster.metadata.cover import Cover
from cluster.objects.buckets.fence import fence_cover
from cluster.objects.model import BodySummary, PutRequest
from cluster.register.keys import bucket_of, object_row
from cluster.register.messages import (
    Accept,
    Accepted,
    Failed,
    Fence,
    Prepare,
    Query,
    Scan,
    ScanUploads,
)
from cluster.register.records import BodyId, BodyRef, KeyState, Part, Version, encode_parts
from cluster.topology.changes.system_set import begin_system_change
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.cluster import NODES
from tests.support.sim.content import put_request
from tests.support.sim.quiet import quiet_world
from tests.support.sim.run import SimRuntime, simulate
from tests.support.sim.single_node import SingleNode

pytestmark = pytest.mark.sim
ROW, BALLOT = object_row(b"b" * 16, b"x"), Ballot(1, 0, 1)


def test_drive_failures_during_a_put_raise_a_single_cluster_error():
    """The task that reads the body must not add its own error when its consumers are gone."""

    async def main(rng, trace):
        async with trio.open_nursery() as nursery:
            world = SingleNode(rng, nursery, trace)
            store = world.coordinator(nursery)
            bucket = await store.create_bucket("sim", "1", b"")
            chunk = max(world.layout.chunk, world.layout.k * world.layout.block)

            class Source:
                size_hint, given = None, 0

                async def readinto(self, buffer):
                    for _ in range(rng.randrange(20)):
                        await trio.lowlevel.checkpoint()
                    self.given += len(buffer)
                    if self.given > 2 * chunk:
                        for drive in world.drives:
                            drive.fail("broken")
                    return len(buffer)

            summary = BodySummary(etag="v", attributes=b"")
            with pytest.raises(ClusterError):
                await store.put(
                    bucket, b"key", PutRequest(source=Source(), summarize=lambda _: summary)
                )
            nursery.cancel_scope.cancel()

    for seed in range(20, 50):
        simulate(main, seed=seed)


def test_a_drive_that_failed_while_a_row_was_read_has_no_vote():
    """Its durable state is still correct, but must no longer count in a quorum (I12, I14)."""

    async def main(rng, trace):
        async with trio.open_nursery() as nursery:
            drive = MemoryDrive(DriveId(bytes(16)), SimRuntime(rng), nursery)
            replies = []
            drive.submit(Query(row=ROW, epoch=1, bucket_epoch=0), replies.append)
            drive.submit(Prepare(row=ROW, ballot=BALLOT, epoch=1, bucket_epoch=0), replies.append)
            drive.submit(
                Scan(start=ROW, stop=None, limit=9, epoch=1, bucket_epoch=0), replies.append
            )
            uploads = ScanUploads(
                bucket=bucket_of(ROW), start=ROW, limit=9, epoch=1, bucket_epoch=0
            )
            drive.submit(uploads, replies.append)
            await trio.testing.wait_all_tasks_blocked()
            drive.fail("broken")
            await trio.sleep(1)
            assert len(replies) == 4
            assert all(isinstance(reply, Failed) for reply in replies), replies
            nursery.cancel_scope.cancel()

    simulate(main, seed=1)


@pytest.mark.parametrize("is_listed", [False, True])
def test_a_drive_that_missed_a_body_queues_its_shard_when_it_accepts_the_next_write(is_listed):
    """A confirmation or a new upload introduces no body, but the older one needs repair (I17)."""

    async def main(rng, trace):
        async with trio.open_nursery() as nursery:
            drive = MemoryDrive(DriveId(bytes(16)), SimRuntime(rng), nursery, position=1)
            replies = []
            part = Part(
                number=1, size=9000, etag="v", attributes=b"", data_id=DataId(b"d" * 16),
                intro=BALLOT, codec="c", reserved=0, k=4, m=2, block=65536, staged=0b111101,
                digest_root=bytes(16),
            )  # fmt: skip
            version = Version(
                version_id=None, delete_marker=False, version_ballot=BALLOT, op_hlc=1, size=9000,
                etag="v", attributes=b"", mtime_ms=1, parts=(part,),
            )  # fmt: skip
            bodies = {}
            if (
                is_listed
            ):  # the part registers, which recorded the missing shard, end with the upload
                body = BodyRef(id=BodyId(b"b" * 16), size=1, digest=bytes(16), count=1)
                bodies = {body.id: encode_parts((part,))}
                version = replace(version, parts=(), body=body)
            drive.submit(
                Accept(
                    row=ROW, ballot=Ballot(2, 0, 1), epoch=1, bucket_epoch=0, base=BALLOT,
                    state=KeyState(versions=(version,)), bodies=bodies,
                ),
                replies.append,
            )  # fmt: skip
            await trio.sleep(1)
            assert isinstance(replies[0], Accepted)
            assert (part.data_id, 1) in drive.disk.index.heal
            nursery.cancel_scope.cancel()

    simulate(main, seed=1)


def test_a_prefix_is_not_shown_for_keys_before_the_start_of_the_listing():
    """The search for a live key under an uncertain prefix must begin at the listing's start."""

    async def main(rng, trace):
        async with quiet_world(rng, trace, delay=0.001, commit=0.001) as (world, bucket):
            store = world.processes[NODES[0]].store
            for number, key in enumerate((b"b/1", b"b/2")):
                await store.put(bucket, key, put_request((number, 1), rng))
            await store.delete(bucket, b"b/2")
            await trio.sleep(2)
            (drive, *_) = world.drives  # its corrupt copy makes the state of b/2 uncertain
            drive.crash()
            drive.disk.index.corrupt.add(object_row(bucket.bucket_id, b"b/2"))
            for start, shown in ((b"b/1", [b"b/"]), (b"b/2", []), (b"", [b"b/"])):
                page = await store.list(bucket, prefix=b"", delimiter=b"/", start=start, limit=9)
                assert [entry.key for entry in page.entries] == shown, start

    simulate(main, seed=1)


def test_unreadable_data_is_not_reported_as_a_missing_bucket():
    """After a refused deletion, the bucket still exists with a newer fence."""

    async def main(rng, trace):
        async with quiet_world(rng, trace, delay=0.001, commit=0.001) as (world, bucket):
            store = world.processes[NODES[0]].store
            await store.put(bucket, b"key", put_request((1, 100_000), rng))
            found = await store.get(bucket, b"key")
            with pytest.raises(NotEmptyError):
                await store.delete_bucket(bucket)
            for drive in world.drives[:4]:
                drive.disk.shards.clear()
            with pytest.raises(UnavailableError):
                await found.open(0, 100_000)

    simulate(main, seed=1)


def test_a_drive_that_stays_in_a_shrinking_system_set_copies_the_writes_it_missed(monkeypatch):
    """Otherwise, writes that only the departing drives hold would be lost."""

    async def not_yet(*_):
        """Disables anti-entropy, which would deliver the missed write."""

    async def deliver_nothing(*_):
        return DeliveredHints()

    async def fill_nothing(*_):
        return FilledRows()

    monkeypatch.setattr(service, "deliver_hints", deliver_nothing)
    monkeypatch.setattr(service, "fill_missing_rows", fill_nothing)
    monkeypatch.setattr(service.Healing, "_scan_rows", not_yet)

    async def main(rng, trace):
        async with quiet_world(rng, trace, delay=0.001, commit=0.001) as (world, _):
            core, drive = world.processes[NODES[0]].core, world.drives[0]
            drive.faults.hung = True
            bucket = await core.store.create_bucket("late", "root", b"")
            drive.faults.hung = False
            await core.agreement.propose(core.registers, partial(begin_system_change, size=1))
            with trio.fail_after(30):
                while core.layout.system_set != SYSTEM:
                    await core.agreement.wait_changed()
            assert [ref.drive for ref in core.layout.system] == [drive.drive_id]
            found = await core.store.get_bucket("late")
            assert found.bucket_id == bucket.bucket_id

    simulate(main, seed=1)


def test_a_fence_that_busy_nodes_refuse_is_asked_for_again():
    """Otherwise, a bucket that is being deleted would be unavailable for seconds."""

    @attrs.frozen
    class Busy:
        drive: object
        refusals: list

        @property
        def drive_id(self):
            return self.drive.drive_id

        def submit(self, request, reply):
            if self.refusals:
                reply(self.refusals.pop())
            else:
                self.drive.submit(request, reply)

    async def main(rng, trace):
        async with quiet_world(rng, trace, delay=0.001, commit=0.001) as (world, _):
            registers = world.processes[NODES[0]].core.registers
            members = registers.members_of(0)

            def cover(drives):
                return Cover(0, {0: attrs.evolve(members, drives=drives)})

            busy = [Failed("too many operations wait")] * 3
            drives = [
                Busy(drive, list(busy) if position < 3 else [])
                for position, drive in enumerate(members.drives)
            ]
            fence = Fence(bucket=BucketId(b"b" * 16), bucket_epoch=2)
            began = trio.current_time()
            await fence_cover(cover(drives), fence, registers)
            assert trio.current_time() - began < 1
            broken = [Busy(drive, busy * 1000) for drive in members.drives]
            with pytest.raises(QuorumError):
                await fence_cover(cover(broken), fence, registers)
            assert trio.current_time() - began < 7

    simulate(main, seed=1)


@pytest.mark.sim
def test_a_corrupt_key_does_not_hide_the_uploads_of_other_keys_from_their_expiry():
    async def main(rng, trace):
        async with quiet_world(rng, trace, delay=0.001, commit=0.001) as (world, bucket):
            store = world.processes[world.nodes[0]].store
            for key in b"corrupt", b"good":
                await store.create_upload(bucket, key, b"")
            await trio.sleep(5)
            for drive in world.drives:
                drive.disk.index.corrupt.add(object_row(bucket.bucket_id, b"corrupt"))
                drive.drop_caches()
            list_uploads = partial(store.list_uploads, bucket, prefix=b"", start=b"", limit=1)
            with pytest.raises(CorruptRowError):
                await list_uploads()
            uploads, _ = await list_uploads(skips_corrupt=True)
            assert [upload.key for upload in uploads] == [b"good"]

    simulate(main, seed=1)
