"""Runs a salvage: finds the encryption keys, and copies every version from the drives to the output. Blocking."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from random import SystemRandom

import attrs

from cli.salvage.output import OutputDirectory, open_output
from cli.salvage.plaintext import describe_object, describe_unlisted, read_plaintext
from cluster.base.errors import ConfigError, CorruptError, SealedError
from cluster.base.ids import ClusterId, data_id_hlc
from cluster.offline.drives import open_offline_drives
from cluster.offline.keys import find_data_secrets, read_key_evidence
from cluster.offline.store import OfflineObject, OfflineStore, UnlistedData
from cluster.standing.rule import NO_TESTIMONY
from cluster.standing.witnesses import Witnesses
from cluster.state.backup import Backup
from cluster.state.directory import StateDirectory


@attrs.define(kw_only=True)
class Summary:
    """The result of a salvage. Each version counts as an object."""

    cluster: str
    written: int = 0
    written_bytes: int = 0
    renamed: int = 0  # of those written
    unlisted: int = 0  # of those written
    failed: int = 0
    gaps: Sequence[str] = ()  # why objects may be missing from both counts
    warnings: list[str] = attrs.field(factory=list)

    def add_written(self, path: str, size: int) -> None:
        """Counts a file."""
        self.written += 1
        self.written_bytes += size
        if path.startswith("renamed/"):
            self.renamed += 1

    @property
    def is_complete(self) -> bool:
        """Whether every selected object of the store was written."""
        return not self.failed and not self.gaps


@attrs.frozen(kw_only=True)
class Selection:
    """The objects to salvage."""

    buckets: frozenset[str] = frozenset()  # empty: all
    prefix: bytes = b""
    snapshot: str | None = None  # of the only bucket, whose present objects are then left out

    def includes(self, stored: OfflineObject | UnlistedData) -> bool:
        """Returns whether the object is selected."""
        return self.includes_bucket(stored.bucket) and stored.key.startswith(self.prefix)

    def includes_bucket(self, name: str) -> bool:
        """Returns whether objects of the bucket may be selected."""
        return not self.buckets or name in self.buckets


def salvage(
    drives: Sequence[Path],
    target: Path,
    selection: Selection,
    backup: Backup | None,
    state: StateDirectory | None,
    tier_copies: Sequence[Path] = (),
    index_directories: Sequence[Path] = (),
) -> Summary:
    """Writes the selected objects and the manifest into `target`. `tier_copies` are downloads of the tiers.

    Raises ConfigError, before anything is written, if the drives, the keys or the target cannot be used; and OSError if
    writing fails.
    """
    known = NO_TESTIMONY
    if state is not None:
        with suppress(ConfigError):  # it may be as damaged as the drives
            known = Witnesses(state.path, print, SystemRandom()).ledger
    with open_offline_drives(drives, index_directories, known) as offline:
        store = OfflineStore(offline, tier_copies)
        if unknown := sorted(name for name in selection.buckets if store.lacks_bucket(name)):
            raise ConfigError(f"these drives hold no bucket named {', '.join(unknown)}")
        summary = Summary(cluster=offline.cluster.hex())
        objects = _find_objects(store, selection, summary.warnings)
        master_keys, authority_keys = _given_keys(offline.cluster, backup, state, summary.warnings)
        evidence = read_key_evidence(store.layout, offline.drives)
        if master_keys and (mismatch := evidence.describe_mismatch(master_keys)):
            source = "the state directory" if backup is None else "the backup"
            summary.warnings.append(f"{source} {mismatch}, so its key decrypts no object")
        secrets = find_data_secrets(store, offline, master_keys, authority_keys)
        with open_output(target, drives) as output:
            for stored in _directories_first(filter(selection.includes, objects)):
                _salvage_object(stored, secrets, output, summary)
            for data in filter(selection.includes, store.unlisted()):
                _salvage_unlisted(data, output, summary)
        if summary.unlisted:
            summary.warnings.append(
                f"{summary.unlisted:,} files were made from shard files alone, and are in unlisted/. Each may be a "
                "whole object, one part of a multipart upload, a recently deleted version, or ciphertext"
            )
        summary.gaps = store.describe_gaps()
        summary.warnings += store.describe_damage()
        return summary


def _find_objects(
    store: OfflineStore, selection: Selection, warnings: list[str]
) -> Iterator[OfflineObject]:
    """Returns the objects of the selected snapshot, or else the present ones. Raises ConfigError."""
    if selection.snapshot is None:
        for bucket in filter(selection.includes_bucket, store.snapshots):
            names = [snapshot.name for snapshot in store.snapshots[bucket]]
            warnings.append(
                f"the snapshots of bucket {bucket} were not written. It has {len(names):,}, and the latest is "
                f"{names[-1]}. To get the objects of one, give --bucket and --snapshot"
            )
        return store.objects()
    (bucket,) = selection.buckets
    by_name = {snapshot.name: snapshot for snapshot in store.snapshots.get(bucket, ())}
    if selection.snapshot not in by_name:
        raise ConfigError(
            f"these drives hold no snapshot {selection.snapshot!r} of bucket {bucket}. They hold: "
            f"{', '.join(by_name) or 'none'}"
        )
    return store.objects_in(bucket, by_name[selection.snapshot])


def _salvage_object(
    stored: OfflineObject, secrets: Mapping[bytes, bytes], output: OutputDirectory, summary: Summary
) -> None:
    entry = describe_object(stored, secrets)
    if not stored.version.delete_marker:
        try:
            entry["path"] = output.write(
                stored.bucket,
                stored.key,
                entry["version_id"],
                read_plaintext(stored, secrets),
                is_latest=stored.is_latest,
                mtime_ms=stored.version.mtime_ms,
            )
        except (CorruptError, SealedError) as error:
            entry["error"] = str(error)
            summary.failed += 1
        else:
            summary.add_written(entry["path"], entry["size"])
    output.record(entry)


def _salvage_unlisted(unlisted: UnlistedData, output: OutputDirectory, summary: Summary) -> None:
    entry = describe_unlisted(unlisted)
    try:
        entry["path"] = output.write(
            unlisted.bucket,
            unlisted.key,
            entry["version_id"],
            unlisted.chunks,
            is_latest=unlisted.is_alone,
            mtime_ms=data_id_hlc(unlisted.data_id),
            is_listed=False,
        )
    except CorruptError as error:
        entry["error"] = str(error)
        summary.failed += 1
    else:
        entry["size"] = output.measure(entry["path"])
        summary.add_written(entry["path"], entry["size"])
        summary.unlisted += 1
    output.record(entry)


def _directories_first(objects: Iterable[OfflineObject]) -> Iterator[OfflineObject]:
    """Defers the current version of each key until all keys that have it as a prefix have been yielded.

    A file system cannot hold both a file `a` and a directory `a/`. With this order the single object is renamed, rather
    than all those in the directory. Each deferred key is a prefix of the next, so there are at most 1,024.
    """
    held: list[OfflineObject] = []
    for stored in objects:
        while held and not (
            stored.bucket == held[-1].bucket and stored.key.startswith(held[-1].key)
        ):
            yield held.pop()
        if stored.is_latest:
            held.append(stored)
        else:
            yield stored
    yield from reversed(held)


def _given_keys(
    cluster: ClusterId, backup: Backup | None, state: StateDirectory | None, warnings: list[str]
) -> tuple[list[bytes], list[bytes]]:
    """Returns the master keys and CA private keys from the backup and the state directory. Raises ConfigError."""
    master_keys = []
    authority_keys = []
    if backup is not None:
        if backup.cluster != cluster:
            raise ConfigError(
                f"the backup is from cluster {backup.cluster.hex()[:8]}, but the drives belong to {cluster.hex()[:8]}"
            )
        master_keys += backup.master_keys
        authority_keys.append(backup.authority.key)
    if state is not None:
        master_keys += state.list_keys()
        try:
            state.read_key()
        except SealedError as error:  # STORECTL_STATE may name the directory that was lost
            on_server = "a key server has the master key of this store: pass its backup to --backup"
            warnings.append(on_server if state.has_key_server else str(error))
        if (authority := state.read_authority()) is not None:
            authority_keys.append(authority[1])
    return master_keys, authority_keys
