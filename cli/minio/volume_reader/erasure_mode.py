"""Finds the versions of a key on one drive or on many, some of which may be missing, damaged or out of date."""

import re
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from cli.minio.volume_reader import gaps
from cli.minio.volume_reader.base import ErasureSet, Volume, VolumeKey, require_no_loss
from cli.minio.volume_reader.data import HeldShard, StripedData
from cli.minio.volume_reader.files import (
    MAX_METADATA_FILE_BYTES,
    SLASH_SUFFIX,
    FileKind,
    TreeEntry,
    key_of_path,
    open_regular,
    path_of_key,
)
from cli.minio.volume_reader.versions import VolumeVersion, describe_gap_version, describe_stored
from cli.minio.volume_reader.xl_meta import XlVersion, parse_xl_meta
from ext.minio.launch.volumes import MINIO_DIRECTORY
from ext.remotes.listing import ListedVersion

_PART = re.compile(r"(.+)/[0-9a-f-]{36}/part\.[0-9]+", re.DOTALL)
_KEY_MEMORY_BYTES = 256 << 20  # for the versions of one key, as all drives of a set record them
_LEFTOVER = (
    "Only a minority of the drives has this version, so MinIO does not serve it, and it is left out. That is normal "
    "if a drive was offline when it was deleted, or if its upload failed."
)
_STRAY = "This file belongs to no object, so MinIO does not serve it, and it is left out. If you need it, upload it."


class _Candidate(NamedTuple):
    """A version of one set, or the reason for which it cannot be read."""

    version_id: str
    mtime_ns: int
    outcome: ListedVersion | str
    stored: XlVersion | None = None


class ErasureVolume(Volume):
    """A volume on which each key is a directory with the file xl.meta."""

    def find(self, bucket: str, key: str) -> VolumeKey:
        """Looks in all sets, so MinIO's choice of a set need not be known."""
        if key.endswith(SLASH_SUFFIX):  # that directory belongs to another key
            return VolumeKey(bucket, key)
        return self._load(bucket, path_of_key(key), self.drives)

    def read_own(self, path: str) -> bytes | None:
        """Verifies the object, too."""
        volume_key = self.find(MINIO_DIRECTORY, path)
        require_no_loss(volume_key)
        version = volume_key.versions[-1] if volume_key.versions else None
        if not isinstance(version, VolumeVersion):
            return None
        if version.size > MAX_METADATA_FILE_BYTES:
            raise gaps.GapError(gaps.GAP_METADATA)
        assert isinstance(version.content.data, StripedData)
        return b"".join(version.content.data.verified(version.etag).read(range(version.size)))

    def _interpret(self, bucket: str, entry: TreeEntry) -> VolumeKey:
        if entry.kind is FileKind.DIRECTORY:
            return self._load(bucket, entry.path, entry.drives)
        name = entry.path.rpartition("/")[2]
        volume_key = VolumeKey(bucket, entry.path)
        part = _PART.fullmatch(entry.path)
        is_known = (
            entry.kind is FileKind.EMPTY
            or name.startswith(("xl.meta", "xl.json"))
            or (part and any(_has_metadata(drive, f"{bucket}/{part[1]}") for drive in entry.drives))
        )
        return volume_key if is_known else volume_key.report(_STRAY, is_loss=False)

    def _load(self, bucket: str, path: str, drives: Collection[Path]) -> VolumeKey:
        volume_key = VolumeKey(bucket, key_of_path(path))
        newest = dict[str, _Candidate]()
        candidates = [
            candidate
            for erasure_set in self.sets
            if any(drive in erasure_set.drives for drive in drives)
            for candidate in _candidates(erasure_set, f"{bucket}/{path}")
        ]
        # Several pools may have a version while it is moved, and a null version may have been replaced.
        for candidate in sorted(candidates, key=_precedence):
            newest.pop(candidate.version_id, None)
            newest[candidate.version_id] = candidate
        for version_id, mtime_ns, outcome, stored in newest.values():
            if not isinstance(outcome, str):
                volume_key.add(outcome)
                continue
            volume_key.unreadable_ns = mtime_ns
            if outcome == _LEFTOVER:
                volume_key.report(outcome, version_id, is_loss=False)
            else:
                size = sum(stored.layout.part_sizes) if stored and stored.layout else 0
                metadata = stored.metadata if stored else {}
                volume_key.add(describe_gap_version(version_id, mtime_ns, outcome, metadata, size))
        # A gap without an id stands for unreadable metadata. It comes last, because it may hide the newest version.
        volume_key.history.sort(key=lambda version: not version.version_id)
        return volume_key


def _precedence(candidate: _Candidate) -> tuple[bool, int, bool]:
    """Of the candidates for one version id, the greatest wins: no leftover, then the newest, then a readable one."""
    is_readable = not isinstance(candidate.outcome, str)
    return candidate.outcome != _LEFTOVER, candidate.mtime_ns, is_readable


def _candidates(within: ErasureSet, path: str) -> Iterator[_Candidate]:
    copies: dict[tuple[str, int, object], dict[Path, XlVersion]] = {}
    failures: dict[Path, str] = {}
    for drive in within.drives:
        try:
            for version in _read_versions(drive, path, _KEY_MEMORY_BYTES // within.size):
                identity = version.version_id, version.mtime_ns, version.layout
                copies.setdefault(identity, {})[drive] = version
        except gaps.GapError as error:
            failures[drive] = str(error)
    if failures and within.may_have(failures):
        yield _Candidate("", 0, min(failures.values()))
        return
    for (version_id, mtime_ns, _), held in copies.items():
        outcome: ListedVersion | str | None
        try:
            outcome = _agreed(held, within, path)
        except gaps.GapError as error:
            outcome = str(error)
        if outcome is None:
            lacking = next(filter(gaps.may_pass, failures.values()), gaps.GAP_QUORUM)
            outcome = lacking if within.may_have({*held, *failures}) else _LEFTOVER
        yield _Candidate(version_id, mtime_ns, outcome, next(iter(held.values())))


def _agreed(held: Mapping[Path, XlVersion], within: ErasureSet, path: str) -> ListedVersion | None:
    """Returns the version that these drives have, or None if they are too few. Raises GapError."""
    first = next(iter(held.values()))
    if 2 * len(held) < within.size:
        return None
    if first.layout is None:
        mtime_ms = first.mtime_ns // 10**6
        return ListedVersion(version_id=first.version_id, mtime_ms=mtime_ms, is_marker=True)
    if len(held) < first.layout.data_shards:
        return None
    numbers = first.layout.shard_numbers
    if len(numbers) != within.size:
        raise gaps.GapError(gaps.GAP_METADATA)
    shards = [
        HeldShard(numbers[within.drives[drive]], drive, version.inline_at)
        for drive, version in held.items()
    ]
    metadata = _majority_metadata(held.values(), within.size)
    data = StripedData(path, first.layout, sorted(shards))
    return describe_stored(first.version_id, first.mtime_ns, metadata, data)


def _majority_metadata(copies: Collection[XlVersion], set_size: int) -> Mapping[str, bytes]:
    """Returns the metadata on which half of the set and most of the copies agree. Raises GapError.

    Tags and locks change in place, so a drive may have the right data and old metadata.
    """
    votes: dict[frozenset[tuple[str, bytes]], list[XlVersion]] = {}
    for copy in copies:
        visible = frozenset(
            (name, value)
            for name, value in copy.metadata.items()
            if not name.startswith("x-minio-")
        )
        votes.setdefault(visible, []).append(copy)
    agreeing = max(votes.values(), key=len)
    if 2 * len(agreeing) < set_size or 2 * len(agreeing) <= len(copies):
        raise gaps.GapError(gaps.GAP_QUORUM)
    return agreeing[0].metadata


def _read_versions(drive: Path, path: str, memory_bytes: int) -> list[XlVersion]:
    with gaps.as_gap():
        if (file := open_regular(drive, f"{path}/xl.meta")) is None:
            if (older := open_regular(drive, f"{path}/xl.json")) is None:
                return []
            older.close()
            raise gaps.GapError(gaps.GAP_FORMAT)
        with file:
            return parse_xl_meta(file, memory_bytes)


def _has_metadata(drive: Path, path: str) -> bool:
    try:
        file = open_regular(drive, f"{path}/xl.meta")
    except OSError, gaps.GapError:  # it is reported with its key
        return True
    if file is not None:
        file.close()
    return file is not None
