"""The S3 operation by which `storectl migrate` learns that its target has imported its source in place.

The answer is stored before MinIO's files are removed, because a copy of them can still be migrated afterwards.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec
import trio
from msgspec.structs import replace

from cli.migrate.catch_up import IMPORT_QUERY, ImportedVolume
from cli.minio.volume_import.originals import Originals
from cli.minio.volume_import.record_file import lineage_of, read_import_record
from cli.minio.volume_import.state import ImportPhase, import_document
from cluster.base.errors import UnavailableError
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.node.coordinator import Coordinator
from cluster.state.directory import HIDDEN_HOME
from cluster.state.durable_files import write_private
from ext.api import Extension
from s3.authorization.admin_actions import may_always_administer
from s3.errors import S3Error
from s3.objects.imports import MAY_IMPORT
from s3.operations import SERVICE, S3Operation
from s3.ops.gaps import FILL_GAP
from s3.protocol.messages import Response
from s3.request import Context, Parsed, S3Request

_FILE = f"{HIDDEN_HOME}/imported-volume.json"


def describing_operation(
    describe: Callable[[int], Awaitable[ImportedVolume | None]],
) -> S3Operation[Parsed]:
    """Returns the operation GetImportedVolume. `describe` gets the wall time in milliseconds."""

    async def answer(context: Context, request: S3Request) -> Response:
        imported = await describe(int(context.now() * 1000))
        if imported is None:
            raise S3Error("InvalidRequest", "This store has not imported these volumes.")
        if not may_always_administer(request.identity, FILL_GAP):
            imported = ImportedVolume(
                deployment_id=imported.deployment_id,
                later_deployment_id=imported.later_deployment_id,
            )
        headers = [(b"Content-Type", b"application/json")]
        return Response(status=200, headers=headers, body=msgspec.json.encode(imported))

    return S3Operation[Parsed](
        "GetImportedVolume",
        "GET",
        SERVICE,
        query=IMPORT_QUERY,
        action=MAY_IMPORT,
        admits=(MAY_IMPORT,),
        run=answer,
    )


def describe_ended_import(volumes: Sequence[Path]) -> Extension | None:
    """Returns the extension of a node whose volumes no longer have MinIO's files, if it needs one. It blocks."""
    imported = _read_description(volumes)

    async def describe(_now_ms: int) -> ImportedVolume | None:
        return imported

    return None if imported is None else Extension(s3_operations=[describing_operation(describe)])


async def store_description(core: Coordinator, originals: Originals) -> None:
    """Stores the description durably in each volume, but skips the disks that fail, hang or are full.

    Without a deployment id it stores nothing, because any MinIO would pass for the imported one for ever.
    """
    imported = await describe_import(core, originals, core.runtime.wall_ms())
    if imported is None or not imported.deployment_id:
        return

    def write(volume: Path) -> None:
        with suppress(OSError):
            write_private(volume / _FILE, msgspec.json.encode(imported))

    await trio.to_thread.run_sync(call_for_directories, write, originals.paths)


def _read_description(volumes: Sequence[Path]) -> ImportedVolume | None:
    def read(volume: Path) -> ImportedVolume | None:
        try:
            return msgspec.json.decode((volume / _FILE).read_bytes(), type=ImportedVolume)
        except (OSError, msgspec.DecodeError, UnicodeDecodeError):
            return None

    stored = next(filter(None, call_for_directories(read, volumes).values()), None)
    return None if stored is None else replace(stored, homes=_homes_in(volumes))


def _homes_in(volumes: Sequence[Path]) -> tuple[str, ...]:
    return tuple(str(volume / HIDDEN_HOME) for volume in volumes)


async def describe_import(
    core: Coordinator, originals: Originals, now_ms: int
) -> ImportedVolume | None:
    """Returns the stored description of the import, or else derives one from its state and the volumes.

    The result is None if the store has not imported the volumes. Raises ClusterError.
    """
    if stored := await trio.to_thread.run_sync(_read_description, originals.paths):
        return await _with_later_deployment(stored, originals)
    state = await import_document(core.store.context.registers).read()
    try:
        volume = await originals.run(lambda: originals.volume)
    except UnavailableError:
        if state.phase < ImportPhase.CLEARING:
            raise
        return None
    # Where no time was stored, the import has created the oldest bucket.
    created_ms = min(
        (bucket.created_ms for bucket in await core.store.list_buckets()), default=now_ms
    )
    if state.phase >= ImportPhase.SWEEPING:
        buckets = frozenset(state.buckets)
        accepted_gaps = state.accepted_gaps
        # Version 1.3 has advanced `checked_ms` whenever the operator accepted changes.
        last_use_ns = max(state.activity, default=0)
        was_advanced = state.has_ignored_changes and state.checked_ms * 10**6 > last_use_ns
        imported_ms = min(created_ms, state.checked_ms) if was_advanced else state.checked_ms
    else:  # version 1.2 has made the import, if there was one
        read_record = partial(read_import_record, originals.paths, lineage_of(core.layout))
        record = await originals.run(read_record)
        if record is None or not record.fingerprint:
            return None
        buckets = frozenset(await originals.run(volume.bucket_names))
        accepted_gaps = record.gaps
        imported_ms = created_ms
    return ImportedVolume(
        deployment_id=volume.deployment_id,
        imported_ms=imported_ms,
        buckets=buckets,
        accepted_gaps=accepted_gaps,
        homes=_homes_in(originals.paths),
    )


async def _with_later_deployment(stored: ImportedVolume, originals: Originals) -> ImportedVolume:
    """Adds the id of the MinIO whose files the volumes have now. One that starts after the move chooses a new id."""
    try:
        present_id = await originals.run(lambda: originals.volume.deployment_id)
    except UnavailableError:
        return stored
    if present_id in {"", stored.deployment_id}:
        return stored
    return replace(stored, later_deployment_id=present_id)
