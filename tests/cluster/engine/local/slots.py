"""The drive slots of one node, on real directories."""

import random
from contextlib import asynccontextmanager
from pathlib import Path

import attrs
import trio

from cluster.drive_lifecycle.slots import DriveSlots, open_slots
from cluster.drive_lifecycle.start_plan import format_drives, mark_formed, plan_drives
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import inspect_directory
from cluster.engine.local.settings import DriveSettings
from tests.support.objects.local_store import ThreadRuntime

SETTINGS = DriveSettings(
    min_free_bytes=0, min_free_ratio=0.0, ballast_bytes=0, free_seconds=0.02, guard_seconds=0.02
)


@attrs.define
class Machine:
    """Three directories of one node. Each `open` is a new start."""

    root: Path
    runtime: ThreadRuntime = attrs.field(factory=ThreadRuntime)
    files: FileOps = attrs.field(factory=FileOps)
    settings: DriveSettings = SETTINGS

    def directory(self, index: int) -> Path:
        return self.root / f"d{index}"

    @asynccontextmanager
    async def open(self, open_seconds=60):
        rng = random.Random(1)
        plan = plan_drives(
            [inspect_directory(self.directory(index)) for index in range(3)],
            code=None,
            new_id=lambda: rng.randbytes(16),
        )
        format_drives(plan, FileOps())
        mark_formed(plan, FileOps())
        async with open_slots(
            plan,
            self.runtime,
            settings=self.settings,
            files=self.files,
            state=self.root,
            search_seconds=0.02,
            open_seconds=open_seconds,
        ) as slots:
            await slots.note_start()
            yield slots

    def count(self, kind) -> int:
        return sum(isinstance(event, kind) for event in self.runtime.events)


async def until(slots: DriveSlots, *states: str) -> None:
    with trio.fail_after(60):
        while [drive.state.value for drive in slots.drives] != list(states):  # noqa: ASYNC110 - drives tell nobody
            await trio.sleep(0.01)
