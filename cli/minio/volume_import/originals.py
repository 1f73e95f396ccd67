"""Gives a node's tasks access to MinIO's volumes. All reads run in threads that nothing else waits for."""

from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

import trio

from cli.minio.volume_import.records import limit_history
from cli.minio.volume_reader.base import Volume, VolumeKey
from cli.minio.volume_reader.buckets import VolumeBucket, read_volume_bucket
from cli.minio.volume_reader.erasure_mode import ErasureVolume
from cli.minio.volume_reader.files import KeyRange
from cli.minio.volume_reader.gaps import GapError, may_pass
from cli.minio.volume_reader.opening import open_volume
from cluster.base.errors import ConfigError, NotImportedError, UnavailableError
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.objects.import_state import WalkPosition
from ext.minio.launch.volumes import has_minio_files

BATCH_VERSIONS = 128
SCAN_THREADS = 8
_READ_THREADS = 16
_WALK_THREADS = 4
_READ_SECONDS = 60.0  # for one key or one block; a disk that takes longer hangs


class VolumeLoss(NamedTuple):
    """The drives of MinIO's that are gone. The description is empty if there are none."""

    description: str = ""
    is_unreadable: bool = False  # too few are left, whatever parity the objects have


class Originals:
    """The volumes as one process sees them. If they `may_be_lost` and cannot be opened, they count as empty.

    The methods raise UnavailableError for a failure that may pass, because a record must never be based on one.
    """

    def __init__(self, paths: Sequence[Path], *, may_be_lost: bool) -> None:
        self.paths = paths
        self._may_be_lost = may_be_lost
        self._buckets: dict[str, VolumeBucket] = {}
        self._reads = trio.CapacityLimiter(_READ_THREADS)
        self._walks = trio.CapacityLimiter(_WALK_THREADS)
        self._scans = trio.CapacityLimiter(SCAN_THREADS)

    @cached_property
    def volume(self) -> Volume:
        """The opened drives. The first access blocks."""
        try:
            return open_volume(self.paths)
        except ConfigError as error:
            if not self._may_be_lost:
                raise UnavailableError(str(error)) from error
            return ErasureVolume([])

    def find_late_drives(self) -> list[Path]:
        """Returns MinIO's drives that have appeared since the volumes were opened. It blocks."""
        try:
            present = open_volume(self.paths).drives
        except ConfigError:
            return []
        return [drive for drive in present if drive not in self.volume.drives]

    def describe_loss(self) -> VolumeLoss:
        """Returns what has become of MinIO's drives. It blocks."""
        try:
            volume = self.volume
        except UnavailableError as error:
            return VolumeLoss(f"MinIO's files cannot be read ({error})", is_unreadable=True)
        has_files = call_for_directories(has_minio_files, volume.drives)
        present = [drive for drive in volume.drives if has_files.get(drive)]
        total = sum(erasure_set.size for erasure_set in volume.sets)
        if len(present) == total:
            return VolumeLoss()
        return VolumeLoss(
            f"MinIO's files are missing on {total - len(present)} of its {total} drives",
            is_unreadable=not all(
                erasure_set.is_half_among(present) for erasure_set in volume.sets
            ),
        )

    async def find(self, bucket: str, key: str) -> VolumeKey:
        """Reads the metadata of one key."""
        return await self.read(lambda: _make_importable(self._open_bucket(bucket).find(key)))

    async def read[T](self, work: Callable[[], T]) -> T:
        """Runs a short read. Raises NotImportedError for a gap."""
        with trio.move_on_after(_READ_SECONDS):
            return await _run_in_thread(work, self._reads)
        raise UnavailableError("the disk with MinIO's files does not answer")

    async def run[T](self, work: Callable[[], T]) -> T:
        """Like `read`, for work that may take long."""
        return await _run_in_thread(work, self._walks)

    async def scan[T](self, work: Callable[[], T]) -> T:
        """Like `run`, for reading a whole version, behind which no listing should wait."""
        return await _run_in_thread(work, self._scans)

    async def take(
        self, walk: Iterator[VolumeKey], versions: int = BATCH_VERSIONS
    ) -> list[VolumeKey]:
        """Returns the next keys of a walk, with about so many versions. The list is empty only at the end."""

        def collect() -> list[VolumeKey]:
            batch = []
            count = 0
            while count < versions and (volume_key := next(walk, None)):
                batch.append(volume_key)
                count += len(volume_key.history) or 1
            return batch

        return await self.run(collect)

    def walk(self, bucket: str, keys: KeyRange) -> Iterator[VolumeKey]:
        """Yields keys of one bucket in order. Each step blocks."""
        yield from map(_make_importable, self._open_bucket(bucket).walk(keys))

    def walk_all(self, start: WalkPosition | None = None) -> Iterator[VolumeKey]:
        """Yields the keys of all buckets in order. Each step blocks."""
        first, key = start or WalkPosition()
        for bucket in self.volume.bucket_names():
            if bucket >= first:
                yield from self.walk(bucket, KeyRange(key if bucket == first else ""))

    def _open_bucket(self, name: str) -> VolumeBucket:
        if name not in self._buckets:
            bucket = read_volume_bucket(self.volume, name)
            if may_pass(bucket.gap):
                raise UnavailableError(f"MinIO's settings of the bucket {name}: {bucket.gap}")
            self._buckets[name] = bucket
        return self._buckets[name]


def position_behind(batch: Sequence[VolumeKey], before: WalkPosition) -> WalkPosition:
    """Returns where a walk continues after a batch."""
    last = next((volume_key for volume_key in reversed(batch) if volume_key.history), None)
    return before if last is None else WalkPosition(last.bucket, last.key + "\0")


def _make_importable(volume_key: VolumeKey) -> VolumeKey:
    """Returns a key with no more versions than a record holds. Raises UnavailableError if a gap may be transient."""
    for finding in volume_key.findings:
        if may_pass(finding.reason):
            raise UnavailableError(
                f"MinIO's {volume_key.bucket}/{volume_key.key}: {finding.reason}"
            )
    return limit_history(volume_key)


async def _run_in_thread[T](work: Callable[[], T], limiter: trio.CapacityLimiter) -> T:
    try:
        return await trio.to_thread.run_sync(work, abandon_on_cancel=True, limiter=limiter)
    except GapError as error:
        if may_pass(str(error)):
            raise UnavailableError(str(error)) from error
        raise NotImportedError(str(error)) from error
