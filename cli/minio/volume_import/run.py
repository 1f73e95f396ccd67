"""What all steps of an import in the storage process share."""

from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from typing import Any

import attrs
import trio
from msgspec.structs import replace

from cli.minio.volume_import.events import IMPORT_GAPS, IMPORTED_KEYS
from cli.minio.volume_import.originals import Originals
from cli.minio.volume_import.reading import OriginalData
from cli.minio.volume_import.record_file import ImportRecord, spread_import_record
from cli.minio.volume_reader.base import VolumeKey
from cluster.admin.unreadable import name_absent_drives
from cluster.base.errors import NotFoundError, UnavailableError
from cluster.base.supervision import Emit
from cluster.drives.shared_space import divide_shared_space
from cluster.engine.local.space.free_space import FreeSpace
from cluster.node.running import Node
from cluster.objects.import_state import ImportPhase, ImportState, WalkPosition, import_document
from cluster.objects.model import Bucket
from cluster.topology.changes.positions import next_epoch

_SAVE_SECONDS = 1.0
_MAX_DELAY_SECONDS = 1.0


@attrs.define
class ImportRun:
    """The node, the volumes and the progress. The methods raise ClusterError.

    Attributes:
        space_policy: It knows the reserves of the drives.
        state: Its counts and its position may be ahead of the stored ones, but its phase is not.
        record: Only a store that this version has not imported has it, and keeps `state` in memory.
        problem: Why the last attempt has failed, until the next one makes progress.
    """

    node: Node
    originals: Originals
    emit: Emit
    space_policy: FreeSpace
    state: ImportState = attrs.field(factory=ImportState)
    record: ImportRecord | None = None
    problem: str = ""
    _saved_at: float = 0.0
    _saving: trio.Lock = attrs.field(factory=trio.Lock)

    @property
    def data(self) -> OriginalData:
        """The data of MinIO's versions."""
        return OriginalData(self.originals, self.node.store.context)

    async def save(self, **changes: Any) -> None:
        """Changes the state durably."""
        self._saved_at = trio.current_time()
        async with self._saving:
            state = replace(self.state, **changes)
            # A second command may have confirmed the removal too late.
            if state.phase < self.state.phase:
                return
            if self.record is None:
                await import_document(self.node.registers).update(lambda _: state)
            else:
                self.record = self.record.following(state)
                await trio.to_thread.run_sync(
                    spread_import_record, self.originals.paths, self.record
                )
            # Other tasks may have advanced the counts during the write, so `state` may be out of date.
            self.state = replace(self.state, **changes)
        self.measure()

    async def advance(self, **changes: Any) -> None:
        """Records progress that may be lost in a crash, because its work can be repeated."""
        self.state = replace(self.state, **changes)
        self.problem = ""
        if trio.current_time() > self._saved_at + _SAVE_SECONDS:
            await self.save()

    def measure(self) -> None:
        """Updates the metrics."""
        IMPORTED_KEYS.set(self.state.keys, ("imported",))
        IMPORTED_KEYS.set(self.state.moved_keys, ("moved",))
        IMPORT_GAPS.set(self.state.gaps)

    async def publish_stage(self) -> None:
        """Makes the layout follow the stored phase."""
        if self.node.layout.import_stage != self.state.stage:
            change = partial(next_epoch, import_stage=self.state.stage)
            await self.node.core.agreement.propose(self.node.registers, change)

    async def publish_record(self) -> None:
        """Stores the document for an import of version 1.2, so that every node can tell `storectl migrate` of it."""
        if self.record is None or not self.record.fingerprint:
            return
        document = import_document(self.node.registers)
        stored = await document.read()
        if stored.phase is not ImportPhase.UNBEGUN:
            return
        names: list[str] = []
        with suppress(
            UnavailableError
        ):  # the store does not depend on the files, which may be gone
            volume = await self.originals.run(lambda: self.originals.volume)
            names = await self.originals.run(volume.bucket_names)
        # The ids of the buckets matter only during a sweep.
        buckets = dict.fromkeys(names, b"")
        ended = ImportState(phase=ImportPhase.ENDED, buckets=buckets, is_copied=True)
        await document.update(lambda _: ended)

    async def walk(self, start: WalkPosition | None = None) -> AsyncIterator[list[VolumeKey]]:
        """Yields all keys in batches, as background work: it can be paused, and takes half the time of a busy node."""
        switch = self.node.core.background.switch
        walk = self.originals.walk_all(start)
        while True:
            await switch.wait_running()
            begun = trio.current_time()
            batch = await self.originals.take(walk)
            if not batch:
                return
            yield batch
            worked = min(trio.current_time() - begun, _MAX_DELAY_SECONDS)
            await trio.sleep(worked * min(switch.count_waiting(), 1.0))

    async def find_bucket(self, name: str) -> Bucket | None:
        """Returns the bucket that has this name now, if any."""
        with suppress(NotFoundError):
            return await self.node.store.get_bucket(name)
        return None

    async def describe_absent_disk(self) -> str:
        """Returns why a move would miss the files on some disk, with the way out, or ""."""
        if absent := name_absent_drives(self.node.core):
            return (
                f"{absent[0]} is out of service, so MinIO's files on its disk would stay for ever: bring it back, or "
                "replace it"
            )
        if late := await self.originals.run(self.originals.find_late_drives):
            return f"MinIO's files in {late[0]} were absent at the start: restart the node"
        return ""

    async def measure_space(self) -> tuple[int, int]:
        """Returns how many bytes of records, and how many of data, fit until the first drive reaches its reserve."""
        drives = divide_shared_space(await self.node.core.drive_statuses())
        layout = self.node.layout
        shares = [drive.usage.available for drive in drives if drive.usage is not None]
        # Each record is stored on k + m drives, and further drives share that load.
        width = layout.k + layout.m
        records = min(shares, default=0) * max(len(shares), width) // width
        return records, records * layout.k
