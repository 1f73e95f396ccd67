"""Decides at each start what the volumes and the store have to do with each other, or refuses to serve."""

import shlex
from functools import partial

import trio
from msgspec.structs import replace

from cli.minio.volume_import.activity import (
    LOST_VOLUME,
    are_given_up,
    read_activity,
    require_stopped,
)
from cli.minio.volume_import.changes import find_changes
from cli.minio.volume_import.events import MinioImportProgress
from cli.minio.volume_import.record_file import ImportRecord, lineage_of, read_import_record
from cli.minio.volume_import.run import ImportRun
from cli.minio.volume_import.start.preparation import Preparation
from cluster.base.errors import ConfigError, UnavailableError
from cluster.objects.import_state import ImportPhase, import_document
from cluster.state.directory import HIDDEN_HOME


async def open_import(run: ImportRun, preparation: Preparation, ignored_changes: str) -> None:
    """Loads the state, and returns when the node may serve clients. Raises ClusterError and OSError."""
    activity = await trio.to_thread.run_sync(read_activity, run.originals.paths)
    await _load_state(run, activity)
    if run.state.phase < ImportPhase.SWEEPING:
        _hold_clients(run, "MinIO's identities and buckets are imported")
        await preparation.carry_out(run, activity)
    elif run.state.phase < ImportPhase.MOVING and not activity <= run.state.activity:
        _hold_clients(run, "MinIO's files, which were used or copied, are checked for changes")
        await _check_for_changes(run, activity, ignored_changes)
    elif run.record is not None:
        await run.save()  # a volume may have been replaced
    await run.publish_stage()


async def _load_state(run: ImportRun, activity: frozenset[int]) -> None:
    """Sets `run.state` from the system document, or from the record file if the store does not depend on MinIO."""
    node = run.node
    layout = node.layout
    record = await trio.to_thread.run_sync(
        read_import_record, run.originals.paths, lineage_of(layout)
    )
    is_complete = record is not None and record.is_complete
    has_source = bool(activity) or not are_given_up()
    if layout.import_stage or not is_complete:
        run.state = await import_document(node.registers).read()
    if run.state.phase is ImportPhase.ENDED:
        if activity <= run.state.activity:  # no files of MinIO's have appeared since
            return
    elif run.state.phase is not ImportPhase.UNBEGUN:  # an import is under way
        return
    elif record is not None and not is_complete:
        run.state = replace(run.state, phase=ImportPhase.PREPARING)
        return
    elif record is None and has_source and await _is_new_store(run):
        return  # the import can begin
    if record is None or not is_complete:  # the store has had clients, but not from these files
        record = ImportRecord(cluster=layout.cluster.hex(), fingerprint="", is_complete=True)
    run.record = record
    run.state = record.as_state(is_copied=not layout.import_stage)
    if not activity and run.state.is_copied:
        run.state = replace(run.state, phase=ImportPhase.ENDED)


async def _is_new_store(run: ImportRun) -> bool:
    node = run.node
    return len(node.layout.nodes) == 1 and not await node.store.list_buckets(limit=1)


def _hold_clients(run: ImportRun, step: str) -> None:
    run.node.import_status = f"clients are not served until {step}"
    run.emit(MinioImportProgress(run.node.import_status))


async def _check_for_changes(run: ImportRun, activity: frozenset[int], ignored: str) -> None:
    """Compares the volumes with what was imported, and stores the new `activity` if the node may serve.

    Raises ConfigError if they differ, unless `ignored`, the setting import.ignored_changes, accepts that difference.
    """
    originals = run.originals
    try:
        await originals.run(lambda: originals.volume)
    except UnavailableError as error:
        raise ConfigError(f"{error} {_describe_lost_volume(run)}") from error
    changes = await find_changes(run)
    await originals.run(partial(require_stopped, originals.paths, activity))
    if changes is None:
        await run.save(activity=activity)
    elif changes.consent == ignored:
        # Files that the store has never imported stay without a fingerprint, which would record an import.
        fingerprint = changes.fingerprint if run.state.fingerprint else ""
        await run.save(activity=activity, fingerprint=fingerprint, has_ignored_changes=True)
    else:
        raise ConfigError(_describe_changes(run, changes.consent))


def _describe_lost_volume(run: ImportRun) -> str:
    """Returns the way out for volumes that cannot be opened. They can be neither migrated nor imported anew."""
    effect = "The imported objects cannot be read then."
    if run.state.is_copied:
        effect = "The store needs none of these files."
    return (
        "Check that all disks are mounted. To serve this store without MinIO's files, set "
        f"STORECTL_IMPORT_IGNORED_CHANGES={LOST_VOLUME}. {effect}"
    )


def _describe_changes(run: ImportRun, consent: str) -> str:
    paths = run.originals.paths
    state = run.state
    what = "has changed since it was imported" if state.fingerprint else "may not be in this store"
    loss = ""
    if not state.is_copied:
        loss = " Versions that MinIO has deleted or replaced cannot be read then."
    addition = "Copy what you need of MinIO's newer objects with an S3 client, because the two are not merged."
    if not state.fingerprint:
        source = shlex.quote(",".join(map(str, paths)))
        addition = (
            f"If it has never imported MinIO, `storectl migrate {source} URL`, with the URL of this node, then copies "
            "everything, and MinIO's users, policies, settings and newer objects replace those here. Otherwise copy "
            "what you need with an S3 client."
        )
    homes = shlex.join(str(path / HIDDEN_HOME) for path in paths)
    return (
        f"MinIO's data in {paths[0]} {what}. To serve this store as it is, set "
        f"STORECTL_IMPORT_IGNORED_CHANGES={consent}. {addition}{loss} To import MinIO's data anew, without what "
        f"clients have written to storectl and what it has moved, rename {homes} (and the state directory, if you have "
        f"put it elsewhere) to {HIDDEN_HOME}.old"
    )
