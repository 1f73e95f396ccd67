"""A set of MemoryDrives with a register client, in virtual time, and methods to write, break and inspect them."""

import contextlib
from random import Random

import trio
import xxhash
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, HybridClock
from cluster.base.ids import BucketId, DataId, NodeId, UploadId, new_data_id
from cluster.erasure.shard_format import ShardHeader
from cluster.healing.row_repair import Copier
from cluster.healing.settings import HealingSettings
from cluster.layout.encoding import encode_layout
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.partitions import KeySpace
from cluster.metadata.commit import RegisterSettings
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.register.keys import object_row
from cluster.register.messages import Learn, Query
from cluster.register.mutations import DeleteVersion, OpenUpload, PutVersion
from cluster.register.records import BodyId, BodyRef, Part, Upload, Version
from tests.support.drives.benches import Answers
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.run import SimRuntime
from tests.support.topology.layouts import make_layout

BUCKET = BucketId(b"b" * 16)
K, M = 2, 2


class World:
    """k + m drives. The register client uses `layout`; each drive serves the epoch that it adopted."""

    def __init__(self, nursery, k=K, m=M, **settings):
        self.nursery = nursery
        self.runtime = SimRuntime(Random(1))
        self.layout = replace(make_layout(k + m, 1, k, m), feature_level=SUPPORTED_LEVEL)
        self.drives = [
            self.make(p.drive, i) for i, p in enumerate(self.layout.partitions[0].positions)
        ]
        self.clock = HybridClock(self.runtime.wall_ms, 7)
        self.registers = RegisterClient(
            drives_of=lambda _: self.drives, layout=lambda: self.layout, clock=self.clock,
            runtime=self.runtime, settings=RegisterSettings(round_seconds=0.5, straggler_seconds=0.1),
        )  # fmt: skip
        nursery.start_soon(self.registers.run)
        self.copier = Copier(
            self.registers, KeySpace.OBJECTS, HealingSettings(round_seconds=0.5, **settings)
        )

    def make(self, drive_id, position):
        return MemoryDrive(drive_id, self.runtime, self.nursery, position=position, grace_ms=1000)

    def ref(self, key=b"key"):
        return RegisterRef(object_row(BUCKET, key), 1)

    async def put(self, key=b"key", *, inline=None, parts=(), listed=None):
        """Commits a version with this content."""
        body, bodies = None, {}
        data = inline if inline is not None else listed
        if data is not None:
            body = BodyRef(
                id=BodyId(self.runtime.rng.randbytes(16)), size=len(data), digest=xxhash.xxh3_128_digest(data),
                count=17 if listed is not None else 0,
            )  # fmt: skip
            bodies = {body.id: data}
        version = Version(
            version_id=None, delete_marker=False, version_ballot=BALLOT_ZERO, op_hlc=0, size=1, etag="v",
            attributes=b"", mtime_ms=0, body=body, parts=parts,
        )  # fmt: skip
        return await self.registers.commit(
            self.ref(key), PutVersion(version=version), bodies=bodies
        )

    async def delete(self, key=b"key"):
        return await self.registers.commit(self.ref(key), DeleteVersion())

    async def open_upload(self, key=b"key"):
        upload = Upload(UploadId(b"u" * 16), BALLOT_ZERO, b"", 0)
        return await self.registers.commit(self.ref(key), OpenUpload(upload=upload))

    async def stage(self, key=b"key", drives=range(K + M)):
        """Stages a body on these drives, and returns the part that names it."""
        data_id = new_data_id(self.clock.tick().hlc, NodeId(1), self.runtime.rng)
        for position in drives:
            header = ShardHeader(
                data_id=data_id, owner=self.ref(key).row, position=position, k=K, m=M, block=65536, codec="c"
            )  # fmt: skip
            stage = self.drives[position].open_stage(header, 10)
            await stage.write([bytes(10)])
            await stage.close(bytes(16))
        return Part(
            number=1, size=10, etag="v", attributes=b"", data_id=data_id, intro=BALLOT_ZERO, codec="c",
            reserved=0, k=K, m=M, block=65536, staged=sum(1 << i for i in drives), digest_root=bytes(16),
        )  # fmt: skip

    async def ask(self, position, request):
        answers = Answers()
        self.drives[position].submit(request, answers)
        return await answers.first()

    async def held(self, position, key=b"key"):
        """Asks a drive for the state that it holds."""
        query = Query(row=self.ref(key).row, epoch=self.layout.epoch, bucket_epoch=1, bodies=True)
        return await self.ask(position, query)

    async def learn(self, position, ballot, key=b"key"):
        await self.ask(position, Learn(row=self.ref(key).row, ballot=ballot))

    @contextlib.contextmanager
    def hung(self, *positions):
        """Makes drives hang. Requests of that time are never answered."""
        for position in positions:
            self.drives[position].faults.hung = True
        yield
        for position in positions:
            self.drives[position].faults.hung = False

    async def adopt(self, layout, positions=None):
        """Lets the register client and these drives adopt a new layout."""
        self.layout = layout
        for position in range(len(self.drives)) if positions is None else positions:
            await self.drives[position].layout.keep(layout.epoch, encode_layout(layout))

    async def collect(self):
        for drive in self.drives:
            await drive.collect()
            await trio.sleep(0.1)

    def has_shard(self, position, data_id: DataId):
        return self.drives[position].disk.holds(data_id, position)


@contextlib.asynccontextmanager
async def world(**settings):
    async with trio.open_nursery() as nursery:
        made = World(nursery, **settings)
        await made.adopt(made.layout)
        yield made
        nursery.cancel_scope.cancel()
