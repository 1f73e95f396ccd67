"""Looks at the first keys of each bucket, to refuse a volume early. Everything here blocks.

Compression, encryption and old formats rarely concern only a few objects, so a sample finds them. The sweep finds the
other gaps.
"""

import os
import time
from itertools import islice

import msgspec

from cli.migrate.report import MigrationReport
from cli.minio.volume_import.originals import Originals
from cli.minio.volume_import.records import make_versions
from cli.minio.volume_reader.base import Volume, VolumeKey
from cli.minio.volume_reader.file_mode import FileVolume
from cli.minio.volume_reader.files import KeyRange
from cli.output.text import format_size
from cluster.base.clock import MAX_HLC, Ballot
from cluster.base.errors import ConfigError

_SAMPLE_KEYS = 2000
_SAMPLE_SECONDS = 2.0
_TURN_KEYS = 20
_ROW_BYTES = 100  # of a row of the index, besides its key and its versions
# From the bytes of rows to those in the index, for which up to 1.25 was measured. A journal gives way to data.
_GROWTH = 1.5
_FILE_BYTES = 4096  # the least that a file takes
_LONGEST_BALLOT = Ballot(MAX_HLC, 0, 1 << 63)


def sample_keys(originals: Originals, report: MigrationReport, free_bytes: int) -> None:
    """Reports the gaps in the sample. Raises ConfigError if all records take more than `free_bytes`.

    All keys are read only if the number of files on the file system leaves that in doubt.
    """
    names = originals.volume.bucket_names()
    sizes = list[int]()
    walks = [originals.walk(name, KeyRange(names_at_once=_SAMPLE_KEYS)) for name in names]
    deadline = time.monotonic() + _SAMPLE_SECONDS  # noqa: TID251 - no event loop runs in this thread
    while walks and len(sizes) < _SAMPLE_KEYS and time.monotonic() < deadline:  # noqa: TID251
        walk = walks.pop(0)
        turn = list(islice(walk, _TURN_KEYS))
        if turn:
            walks.append(walk)
        sizes += map(_estimate_record, turn)
        for volume_key in turn:
            for finding in volume_key.findings:
                if finding.is_loss:
                    report.add(finding)
    needed_bytes = sum(sizes)
    # The sample's average record, times the most keys that there can be, is compared with the free space.
    if walks and needed_bytes * _bound_keys(originals.volume) > free_bytes * len(sizes):
        needed_bytes = sum(map(_estimate_record, originals.walk_all()))
    if needed_bytes > free_bytes:
        raise ConfigError(
            f"the records of MinIO's objects take about {format_size(needed_bytes)}, but only "
            f"{format_size(free_bytes)} is free beyond the reserve (drive.min_free_mib). Nothing was imported, and "
            "MinIO's files are unchanged. Free some space or enlarge the volumes, or start a node on others and copy "
            "the data with `storectl migrate`"
        )


def _estimate_record(volume_key: VolumeKey) -> int:
    if not volume_key.history:
        return 0
    versions = msgspec.msgpack.encode(make_versions(volume_key.history, lambda: _LONGEST_BALLOT))
    return int(_GROWTH * (_ROW_BYTES + len(volume_key.key) + len(versions)))


def _bound_keys(volume: Volume) -> int:
    """Returns how many keys the volume would have if its file systems held nothing else."""
    inodes_per_key = 1 if isinstance(volume, FileVolume) else 2
    keys = 0
    for erasure_set in volume.sets:
        usage = os.statvfs(next(iter(erasure_set.drives)))
        by_size = (usage.f_blocks - usage.f_bfree) * usage.f_frsize // _FILE_BYTES
        by_inodes = (usage.f_files - usage.f_ffree) // inodes_per_key
        keys += by_inodes or by_size  # Btrfs counts no inodes
    return keys
