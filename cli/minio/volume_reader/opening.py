"""Recognizes MinIO's drives, and checks that enough of them are there."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated

import msgspec

from cli.minio.volume_reader.base import ErasureSet, Volume
from cli.minio.volume_reader.erasure_mode import ErasureVolume
from cli.minio.volume_reader.file_mode import FileVolume
from cli.minio.volume_reader.files import read_regular
from cli.minio.volume_reader.gaps import GAP_FORMAT, THROUGH_MINIO, GapError, as_gap
from cluster.base.errors import ConfigError
from cluster.base.presence import exists, may_exist
from ext.minio.launch.volumes import MINIO_DIRECTORY

_FORMAT_FILE = f"{MINIO_DIRECTORY}/format.json"
_NAME_ALL = "Name the drives of all its servers, or run `storectl migrate` with the URL of the running MinIO."


class _Placement(msgspec.Struct, frozen=True):
    version: str = ""
    this: str = ""
    # The ids of the drives of this drive's pool.
    sets: Annotated[tuple[tuple[str, ...], ...], msgspec.Meta(max_length=10_000)] = ()


class _Format(msgspec.Struct, frozen=True):
    version: str
    format: str
    id: str = ""
    xl: _Placement = _Placement()


class _Decommission(msgspec.Struct, frozen=True):
    is_complete: bool = msgspec.field(name="cmp", default=False)


class _Pool(msgspec.Struct, frozen=True):
    decommission: _Decommission | None = msgspec.field(name="dec", default=None)


class _Pools(msgspec.Struct, frozen=True):
    pools: Annotated[list[_Pool], msgspec.Meta(max_length=10_000)] = msgspec.field(name="pls")


_FORMAT = msgspec.json.Decoder(_Format)
_POOLS = msgspec.msgpack.Decoder(_Pools)


def open_volume(paths: Sequence[Path]) -> Volume:
    """Opens the drives of all pools, in any order. Other paths count as missing drives. Raises ConfigError."""
    formats, problems = _read_formats(paths)
    first, *others = formats.values()
    for other in others:
        # A deployment in file-system mode has only one drive.
        if other.id != first.id or "fs" in {other.format, first.format}:
            raise ConfigError(
                "the drives belong to several MinIO deployments: name those of only one"
            )
    if first.format == "fs":
        return FileVolume([ErasureSet(1, dict.fromkeys(formats, 0))])
    return _open_erasure_volume(formats, problems)


def _read_formats(paths: Sequence[Path]) -> tuple[dict[Path, _Format], list[str]]:
    """Returns the formats of the usable drives, and why each other is unusable. Raises ConfigError if all are."""
    formats = {}
    problems = []
    for path in paths:
        try:
            formats[path] = _read_format(path)
        except GapError as error:
            problems.append(f"{path / _FORMAT_FILE}: {error}")
    if not formats:
        raise ConfigError(problems[0])
    return formats, problems


def _open_erasure_volume(formats: Mapping[Path, _Format], problems: Sequence[str]) -> Volume:
    """Arranges the drives in their sets. Raises ConfigError if a pool, or too much of a set, is missing."""
    first = next(iter(formats.values()))
    drives = {drive_format.xl.this: path for path, drive_format in formats.items()}
    if len(drives) < len(formats):
        raise ConfigError("two of the directories are copies of one drive: name only one of them")
    pools = sorted({drive_format.xl.sets for drive_format in formats.values()})
    volume = ErasureVolume([_set_of(ids, drives) for pool in pools for ids in pool])
    for erasure_set in volume.sets:
        # The missing drives alone may then have a version, which nobody would notice.
        if erasure_set.may_have(()):
            usable = len(erasure_set.drives) - len(erasure_set.healing)
            message = (
                f"only {usable} of the {erasure_set.size} drives of one of MinIO's erasure sets are usable. "
                f"{_NAME_ALL}"
            )
            raise ConfigError(" ".join([message, *problems[:1]]))
    if first.format == "xl":
        pool_count = _count_pools(volume)
        if len(pools) < pool_count:
            raise ConfigError(
                f"the drives are those of {len(pools)} of MinIO's {pool_count} pools. {_NAME_ALL}"
            )
    return volume


def _read_format(path: Path) -> _Format:
    with as_gap():
        is_present = exists(path, follow_symlinks=False)
    text = read_regular(path, _FORMAT_FILE) if is_present else None
    if text is None:
        raise GapError("This file is missing. Name the directories that `minio server` was given.")
    with as_gap("This file is damaged. Restore it from a backup."):
        drive_format = _FORMAT.decode(text)
    is_placed = drive_format.xl.version == "3" and any(
        drive_format.xl.this in ids for ids in drive_format.xl.sets
    )
    supported = {"xl", "xl-single"} if is_placed else {"fs"}
    if drive_format.version != "1" or drive_format.format not in supported:
        raise GapError(GAP_FORMAT)
    return drive_format


def _set_of(ids: Sequence[str], drives: Mapping[str, Path]) -> ErasureSet:
    """Returns the erasure set of the drives with these `ids`, as far as `drives` has their paths."""
    positions = {
        drives[drive_id]: position for position, drive_id in enumerate(ids) if drive_id in drives
    }
    marker = f"{MINIO_DIRECTORY}/buckets/.healing.bin"
    return ErasureSet(len(ids), positions, [path for path in positions if may_exist(path / marker)])


def _count_pools(volume: Volume) -> int:
    """Returns how many pools have data. A drive's format does not mention the other pools."""
    try:
        with as_gap():
            stored = volume.read_own("pool.bin")
            pools = _POOLS.decode(stored[4:]).pools if stored else []
    except GapError as error:
        problem = "MinIO's list of pools cannot be read, so a part of the store may be missing"
        raise ConfigError(f"{problem}. {THROUGH_MINIO}") from error
    return sum(not (pool.decommission and pool.decommission.is_complete) for pool in pools)
