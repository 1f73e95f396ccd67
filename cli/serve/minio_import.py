"""The node's side of an import: keeps clients away from the store, runs the worker, and shows its progress."""

import math
import os
import subprocess
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import attrs
import msgspec
import trio

from cli.declared.steps import PlanStep
from cli.output.text import format_size
from cli.serve.supervisor import describe_exit
from cluster.admin.api.base import AdminError
from cluster.admin.service import AdminService
from cluster.base.errors import ConfigError
from cluster.base.meters import GaugeMeter
from cluster.base.supervision import Emit
from cluster.drives.drive import DriveStatus
from cluster.drives.shared_space import divide_shared_space
from cluster.node.running import RETRY_SECONDS, Node
from cluster.state.config import Config
from cluster.state.directory import SOCKET
from ext.admin_api import admin_socket
from ext.minio.launch.volumes import has_minio_files
from ext.minio.volume_import.activity import read_activity
from ext.minio.volume_import.messages import (
    ImportJob,
    ImportRefusal,
    MinioImportProgress,
    WorkerMessage,
)
from ext.minio.volume_import.record import (
    ImportRecord,
    lineage_of,
    read_import_record,
    spread_import_record,
)
from s3.delegation import DelegatedS3
from s3.http.server import HttpServer, ServerSettings
from storectl.__main__ import STORECTL_COMMAND

_SOCKET_DIRECTORY = "import"  # in the state directory
_LOG_SECONDS = 10.0
_PAUSE_SECONDS = 900.0  # the worker may wait for a slow disk in the middle of an upload
_KEYS = GaugeMeter(
    "minio_import_keys",
    "The keys in MinIO's volumes that the import has handled (done), or has yet to handle (left).",
    "state",
    is_summed=False,
)


class MinioFilesRemain(msgspec.Struct, frozen=True):
    """Event: the volumes still hold the files from which the store was imported."""

    advice: str = (
        "MinIO can still be started on these volumes, without the changes since the import; "
        "`storectl node remove-minio-files DIR...` frees their space"
    )


@attrs.frozen
class VolumeImport:
    """The import of the directories of `server`. `planners` declare what identities and buckets refer to."""

    _volumes: Sequence[Path]
    _root_user: str
    _planners: Sequence[Callable[[Path], Sequence[PlanStep]]]

    async def is_due(self, node: Node, emit: Emit) -> bool:
        """Returns False if the import is complete, and MinIO has not run since. This reads only a few files."""
        record = await self._read_record(node)
        if record is None:  # without a timeout, so that a slow disk is not taken for an empty one
            return await trio.to_thread.run_sync(
                any, map(has_minio_files, self._volumes), abandon_on_cancel=True
            )
        activity = await trio.to_thread.run_sync(read_activity, self._volumes)
        if not (record.is_complete and activity <= record.activity):
            return True
        if activity:
            await trio.to_thread.run_sync(spread_import_record, self._volumes, record)
            emit(MinioFilesRemain())
        return False

    async def run(self, service: AdminService, s3: DelegatedS3, config: Config) -> None:
        """Returns when the node may serve clients. Raises ConfigError, and the errors of the store."""
        node = service.node
        display = _Display(node, service.emit)
        display.show(MinioImportProgress("reading its metadata"))
        while node.waits is not None:  # noqa: ASYNC110 - the node itself retries at this interval
            await trio.sleep(RETRY_SECONDS)
        async with _open_private_socket(service, s3) as directory:
            job = await self._make_job(node, config, directory)
            if job.record is None or not job.record.is_complete:
                await trio.to_thread.run_sync(self._declare, directory, abandon_on_cancel=True)
            await _run_worker(job, display.show)
        node.import_status = ""
        service.emit(MinioFilesRemain())

    async def _read_record(self, node: Node) -> ImportRecord | None:
        clusters = lineage_of(node.layout)
        return await trio.to_thread.run_sync(read_import_record, self._volumes, clusters)

    async def _make_job(self, node: Node, config: Config, directory: Path) -> ImportJob:
        record, layout = await self._read_record(node), node.layout
        if record is None and (len(layout.nodes) > 1 or await node.store.list_buckets(limit=1)):
            # The record is lost, or the store is another one. In both cases, it has had clients.
            record = ImportRecord(cluster=layout.cluster.hex(), fingerprint="", is_complete=True)
        drives = await node.core.drive_statuses()
        return ImportJob(
            volumes=[os.fsencode(one) for one in self._volumes],
            socket_directory=os.fsencode(directory),
            cluster=layout.cluster.hex(),
            record=record,
            root_user=self._root_user,
            capacity_bytes=_evenly_free_bytes(drives) * layout.k // (layout.k + layout.m),
            data_shards=layout.k,
            accepted_gaps=config.import_accepted_gaps,
            ignored_changes=config.import_ignored_changes,
        )

    def _declare(self, directory: Path) -> None:
        try:
            for plan in self._planners:
                for step in plan(directory):
                    step.run()
        except AdminError as error:
            raise ConfigError(
                f"the import needs what a MINIO_* variable declares: {error}"
            ) from error


@attrs.define
class _Display:
    """Shows the messages of the worker in the log, the status and the metrics."""

    _node: Node
    _emit: Emit
    _step: str = ""
    _logged_at: float = -math.inf

    def show(self, message: WorkerMessage) -> None:
        if isinstance(message, ImportRefusal):
            raise ConfigError(message.reason)
        if isinstance(message, MinioImportProgress):
            self._node.import_status = _describe(message)
            _KEYS.set(message.keys, ("done",))
            _KEYS.set(max(0, message.total_keys - message.keys), ("left",))
            now = trio.current_time()
            if message.step == self._step and now < self._logged_at + _LOG_SECONDS:
                return
            self._step, self._logged_at = message.step, now
        self._emit(message)


def _describe(progress: MinioImportProgress) -> str:
    text = f"clients are not served until MinIO's data is imported: {progress.step}"
    if not progress.total_keys:
        return text
    return (
        f"{text}; {progress.keys:,} of {progress.total_keys:,} keys are done, and this start has copied "
        f"{format_size(progress.copied_bytes)} of {format_size(progress.total_bytes)}"
    )


def _evenly_free_bytes(drives: Sequence[DriveStatus]) -> int:
    """Returns how much the drives take in equal shares until one is full. Several may share a file system."""
    shares = (one.usage.available for one in divide_shared_space(drives) if one.usage is not None)
    return min(shares, default=0) * len(drives)


@asynccontextmanager
async def _open_private_socket(service: AdminService, s3: DelegatedS3) -> AsyncIterator[Path]:
    """Serves an admin socket that the import does not restrict, and yields its directory."""
    directory = service.node.state_disk.state.path / _SOCKET_DIRECTORY
    await trio.Path(directory).mkdir(mode=0o700, exist_ok=True)
    execute = attrs.evolve(service, is_for_import=True).execute
    handler = admin_socket.AdminHandler(service.operations, execute, s3)
    limits = ServerSettings(upload_pause_seconds=_PAUSE_SECONDS)
    server = HttpServer(handler, limits, emit=service.emit)
    async with trio.open_nursery() as nursery:
        await nursery.start(server.serve, [await admin_socket.listen(directory)])
        yield directory
        server.stop()  # no request of the worker is in flight when clients are admitted
    await trio.Path(directory / SOCKET).unlink()
    await trio.Path(directory).rmdir()


async def _run_worker(job: ImportJob, show: Callable[[WorkerMessage], None]) -> None:
    worker = await trio.lowlevel.open_process(
        [*STORECTL_COMMAND, "node", "import-worker"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,  # Ctrl-C is for the node
    )
    assert worker.stdio is not None
    async with worker.stdio as pipes:  # the worker ends when they are closed
        with suppress(trio.BrokenResourceError):
            await pipes.send_all(msgspec.json.encode(job) + b"\n")
        rest = b""
        async for data in pipes:
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                show(msgspec.json.decode(line, type=WorkerMessage))
        if status := await worker.wait():
            raise OSError(
                f"the import has stopped ({describe_exit(status)}). The next start continues it"
            )
