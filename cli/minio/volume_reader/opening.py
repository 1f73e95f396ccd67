"""Recognizes MinIO's drives, and checks that enough of them are there."""

import os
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
    formats = {}
    problems = []
    for path in paths:
        try:
            formats[path] = _read_format(path)
        except GapError as error:
            problems.append(f"{path / _FORMAT_FILE}: {error}")
    if not formats:
        raise ConfigError(problems[0])
    first, *others = formats.values()
    if any(one.id != first.id or "fs" in {one.format, first.format} for one in others):
        raise ConfigError("the drives belong to several MinIO deployments: name those of only one")
    if first.format == "fs":
        return FileVolume(first.id, [ErasureSet(1, dict.fromkeys(formats, 0))])
    drives = {one.xl.this: path for path, one in formats.items()}
    if len(drives) < len(formats):
        raise ConfigError("two of the directories are copies of one drive: name only one of them")
    pools = sorted({one.xl.sets for one in formats.values()})
    volume = ErasureVolume(first.id, [_set_of(ids, drives) for pool in pools for ids in pool])
    for one in volume.sets:
        if one.may_have(()):
            found = f"only {len(one.drives) - len(one.healing)} of the {one.size} drives"
            message = f"{found} of one of MinIO's erasure sets are usable. {_NAME_ALL}"
            raise ConfigError(" ".join([message, *problems[:1]]))
    if first.format == "xl" and len(pools) < (count := _count_pools(volume)):
        raise ConfigError(
            f"the drives are those of {len(pools)} of MinIO's {count} pools. {_NAME_ALL}"
        )
    return volume


def _read_format(path: Path) -> _Format:
    text = read_regular(path, _FORMAT_FILE) if os.path.lexists(path) else None
    if text is None:
        raise GapError("This file is missing. Name the directories that `minio server` was given.")
    with as_gap("This file is damaged. Restore it from a backup."):
        found = _FORMAT.decode(text)
    is_placed = found.xl.version == "3" and any(found.xl.this in ids for ids in found.xl.sets)
    if found.version != "1" or found.format not in ({"xl", "xl-single"} if is_placed else {"fs"}):
        raise GapError(GAP_FORMAT)
    return found


def _set_of(ids: Sequence[str], drives: Mapping[str, Path]) -> ErasureSet:
    found = {drives[one]: position for position, one in enumerate(ids) if one in drives}
    marker = f"{MINIO_DIRECTORY}/buckets/.healing.bin"
    return ErasureSet(len(ids), found, [one for one in found if os.path.lexists(one / marker)])


def _count_pools(volume: Volume) -> int:
    """Returns how many pools have data. A drive's format does not mention the other pools."""
    try:
        with as_gap():
            stored = volume.read_own("pool.bin")
            pools = _POOLS.decode(stored[4:]).pools if stored else []
    except GapError as error:
        problem = "MinIO's list of pools cannot be read, so a part of the store may be missing"
        raise ConfigError(f"{problem}. {THROUGH_MINIO}") from error
    return sum(not (one.decommission and one.decommission.is_complete) for one in pools)
