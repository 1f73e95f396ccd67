"""Records a workload on a LocalDrive, and checks its recovery from power cuts throughout.

This runs as a separate process, because the recording VFS must be below the checksum VFS, which
registers itself only once: `python -m tests.cluster.engine.powercut.engine DIRECTORY [MUTANT]`. The exit status is
0 if every state has all acknowledged writes, and 1 otherwise.
"""

import hashlib
import shutil
import sys
from pathlib import Path
from random import Random

import attrs
import trio

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import BucketId, new_data_id
from cluster.drive_lifecycle.start_plan import format_drives, mark_formed, plan_drives
from cluster.drives.drive import DriveError
from cluster.engine.local import format as drive_format, reconciler
from cluster.engine.local.drive import open_local_drive
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.settings import DriveSettings
from cluster.engine.local.shards import group_sync
from cluster.engine.local.shards.files import FANOUT
from cluster.engine.rows import register_rows
from cluster.erasure.codec import CODEC
from cluster.erasure.shard_format import ShardHeader
from cluster.register.keys import object_row
from cluster.register.messages import Accept, Accepted, Prepare, Promise, Query, Value
from cluster.register.records import BodyId, BodyRef, KeyState, Version
from tests.cluster.engine.powercut.recorder import Log, RecordingFiles, RecordingVFS, materialise
from tests.support.drives.gateway_bench import through_gateway
from tests.support.sim.run import SimRuntime

BUCKET = BucketId(b"b" * 16)
MUTANTS = (
    "no-file-sync",
    "no-directory-sync",
    "early-acknowledgement",
    "no-log-sync",
    "no-reconciler",
    "group-only-written-back",
)
SETTINGS = DriveSettings(
    checkpoint_bytes=64 << 10,
    free_seconds=0.02,
    min_free_bytes=0,
    min_free_ratio=0.0,
    ballast_bytes=0,
)


class Runtime(SimRuntime):
    async def offload(self, work):
        return await trio.to_thread.run_sync(work)

    def steady_ms(self):
        return 1_800_000_000_000


async def ask(drive, request):
    landed = trio.Event()
    answers = []
    drive.submit(request, lambda reply: (answers.append(reply), landed.set()))
    with trio.fail_after(60):
        await landed.wait()
    return answers[0]


def body_of(number, size):
    return (hashlib.sha256(b"%d" % number).digest() * (size // 32 + 1))[:size]


def header_of(number):
    data_id = new_data_id(1_800_000_000_000 + number, 1, Random(number))
    return ShardHeader(
        data_id=data_id,
        owner=object_row(BUCKET, b"k"),
        position=0,
        k=1,
        m=0,
        block=65536,
        codec=CODEC,
    )


async def workload(drive, log, numbers=range(1, 13)):
    """Writes rows with inline bodies, and small and large shards. Logs each acknowledgement."""
    for number in numbers:
        row = object_row(BUCKET, b"key-%d" % (number % 5))
        ballot = Ballot(1_800_000_000_000 + number * 400, 0, 1)
        body = body_of(number, 3000)
        ref = BodyRef(id=BodyId(b"%016d" % number), size=len(body), digest=b"")
        version = Version(
            version_id=None, delete_marker=False, version_ballot=ballot, op_hlc=ballot.hlc,
            size=len(body), etag=str(number),
            attributes=b"", mtime_ms=0, body=ref,
        )  # fmt: skip
        promise = await ask(drive, Prepare(row=row, ballot=ballot, epoch=1, bucket_epoch=0))
        assert isinstance(promise, Promise), promise
        log.add("ack", data=b"promise:%d" % ballot.hlc)
        accepted = await ask(
            drive,
            Accept(
                row=row,
                ballot=ballot,
                epoch=1,
                bucket_epoch=0,
                base=BALLOT_ZERO,
                state=KeyState(versions=(version,)),
                bodies={ref.id: body},
            ),
        )
        assert isinstance(accepted, Accepted), accepted
        log.add("ack", data=b"row:%d:%d" % (number % 5, number))
        size = (4000, 150_000)[number % 2]
        payload = body_of(number, size)
        for is_repair in (False, True)[: 1 + (number % 3 == 0)]:
            stage = drive.open_stage(header_of(number), size, for_repair=is_repair)
            blocks = [payload[at : at + 65536] for at in range(0, size, 65536)]
            before = len(blocks) if number % 4 < 2 else 0  # the others come with the close
            if before:
                await stage.write(blocks)
            await stage.close(bytes(16), blocks[before:])
            log.add("ack", data=b"shard:%d:%d" % (number, size))


async def concurrent_shards(drives, log):
    """Shard files in several directories, written through all views of a drive at once. Some are repairs."""

    async def write(drive, number):
        payload = body_of(number, 70_000)
        stage = drive.open_stage(header_of(number), len(payload), for_repair=number % 3 == 0)
        await stage.close(bytes(16), [payload[:65536], payload[65536:]])
        log.add("ack", data=b"shard:%d:%d" % (number, len(payload)))

    async with trio.open_nursery() as nursery:
        for at in range(1, 11):
            nursery.start_soon(write, drives[at % len(drives)], 100 * at)


async def reconciled(drive):
    """Waits until the files that were acknowledged before their rows were committed have their rows again."""
    with trio.fail_after(60):
        while drive._reconciler._next_directory < FANOUT:  # noqa: ASYNC110
            await trio.sleep(0.01)
    await drive._commits.drain()


async def verify(root, form, acks):
    """Opens the drive, and raises AssertionError if anything acknowledged is lost."""
    async with open_local_drive(
        root, form.cluster, form.me, Runtime(Random(2)), settings=SETTINGS
    ) as drive:
        for ack in acks:
            kind, *facts = ack.decode().split(":")
            if kind == "row":
                value = await ask(
                    drive,
                    Query(
                        row=object_row(BUCKET, b"key-%d" % int(facts[0])),
                        epoch=1,
                        bucket_epoch=0,
                        bodies=True,
                    ),
                )
                assert isinstance(value, Value), value
                live = value.register.state.live
                assert live is not None, f"row {facts} is gone"
                assert int(live.etag) >= int(facts[1]), f"row {facts} went back to {live.etag}"
                assert value.bodies[live.body.id] == body_of(int(live.etag), 3000), "wrong body"
            elif kind == "promise":
                low = Ballot(int(facts[0]), 0, 1)
                row = object_row(BUCKET, b"another")
                reply = await ask(drive, Prepare(row=row, ballot=low, epoch=1, bucket_epoch=0))
                assert not isinstance(reply, Promise), f"promise {facts} was forgotten"
            else:
                number, size = int(facts[0]), int(facts[1])
                lengths = [min(65536, size - at) for at in range(0, size, 65536)]
                try:
                    blocks = await drive.read_blocks(header_of(number), 0, lengths)
                except DriveError as error:
                    raise AssertionError(f"shard {number}: {error!r}") from error
                assert b"".join(blocks) == body_of(number, size)
                if await drive._rows.find(header_of(number).data_id, 0) is None:
                    await reconciled(drive)
                assert await drive.stat_shard(header_of(number).data_id, 0) == size, (
                    f"shard {number} has lost its row"
                )


def mutate(mutant):
    if mutant == "no-file-sync":
        RecordingFiles.sync_file = lambda self, fd: None
    elif mutant == "no-directory-sync":
        RecordingFiles.sync_directory = lambda self, path: None
    elif mutant == "early-acknowledgement":
        register_rows.RegisterRows.reply_when_durable = lambda self, seq, reply, answer: reply(
            answer
        )
    elif mutant == "no-reconciler":
        reconciler.list_directory = lambda root, number: iter(())
    elif mutant == "group-only-written-back":
        group_sync._call_together = lambda calls: None
    elif mutant == "no-log-sync":
        from tests.cluster.engine.powercut.recorder import RecordingFile

        RecordingFile.xSync = lambda self, flags: None
    else:
        assert mutant is None, mutant


def format_drive(root):
    plan = plan_drives(
        [drive_format.inspect_directory(root)],
        code=None,
        new_id=lambda: Random(1).randbytes(16),
    )
    format_drives(plan, FileOps())
    mark_formed(plan, FileOps())
    return drive_format.inspect_directory(root).format


def main(directory, mutant=None):
    mutate(mutant)
    group_sync._MANY_SHARDS = 0  # so that a short workload forms groups
    scratch = Path(directory)
    root, base = scratch / "drive", scratch / "base"
    log = Log()
    log.root = str(root)
    vfs = RecordingVFS(log)  # unregistered when it is collected
    form = format_drive(root)
    shutil.copytree(root, base)

    async def record():
        async with open_local_drive(
            root,
            form.cluster,
            form.me,
            Runtime(Random(1)),
            settings=SETTINGS,
            files=RecordingFiles(log),
        ) as drive:
            await workload(drive, log, range(1, 9))
            async with through_gateway(drive, form.cluster, RecordingFiles(log)) as gateway:
                await workload(gateway, log, range(9, 15))
        slow, files = attrs.evolve(SETTINGS, slow_sync_seconds=0), RecordingFiles(log)
        async with (
            open_local_drive(
                root, form.cluster, form.me, Runtime(Random(1)), settings=slow, files=files
            ) as drive,
            through_gateway(drive, form.cluster, RecordingFiles(log)) as gateway,
        ):
            await workload(drive, log, [21])
            await concurrent_shards([drive, gateway], log)

    trio.run(record)
    assert vfs.log is log
    assert group_sync._GROUPS.series[()][0], "no shard file was synced in a group"
    entries, log.root = log.entries, log.root
    rng = Random(5)
    states, broken = set(), 0
    step = max(1, len(entries) // 60)
    recorded = Log()
    recorded.entries, recorded.root = list(entries), log.root
    log.root = "\0nothing"  # what the checks do is not recorded
    # Many cuts leave the same state. It is checked once, for the last of them, which has the most acknowledgements.
    for cut in range(len(recorded.entries), 0, -step):
        acks = [io.data for io in recorded.entries[:cut] if io.kind == "ack"]
        for variant in ("nothing", "everything", "some"):
            into = scratch / "state"
            state = materialise(base, recorded, cut, into, variant, rng)
            if state in states:
                continue
            states.add(state)
            try:
                trio.run(verify, into, form, acks)
            except BaseException as error:
                broken += 1
                while isinstance(error, BaseExceptionGroup):
                    error = error.exceptions[0]
                print(f"cut {cut} of {len(entries)}, {variant}: {error!r}")
                if mutant is not None or broken > 5:
                    return 1
    print(f"{len(states)} states, {broken} broken")
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
