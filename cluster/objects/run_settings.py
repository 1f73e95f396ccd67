"""The system document with the settings that a bucket of a backup had at each of its runs (ADR 121)."""

from collections.abc import Sequence

import msgspec

from cluster.base.ids import BucketId
from cluster.metadata.document import Document
from cluster.metadata.register_client import RegisterClient
from cluster.objects.model import Bucket, SnapshotKind, Snapshots
from cluster.register.eras import generation_of


class SettingsPeriod(msgspec.Struct, frozen=True, array_like=True):
    """The settings of the runs from `generation` on, until the next period begins."""

    bucket_id: BucketId
    generation: int
    attributes: bytes


_decoder = msgspec.msgpack.Decoder(tuple[SettingsPeriod, ...])


async def record_run_settings(registers: RegisterClient, bucket: Bucket) -> None:
    """Keeps the present settings for the next run, and forgets those of removed runs. Raises as Document.update."""
    taken = (bucket.snapshots or Snapshots()).taken
    runs = [snapshot.generation for snapshot in taken if snapshot.kind is SnapshotKind.BACKUP]
    present = SettingsPeriod(bucket.bucket_id, generation_of(bucket.epoch), bucket.attributes)

    def change(old: tuple[SettingsPeriod, ...]) -> tuple[SettingsPeriod, ...]:
        needed = {_find(old, bucket.bucket_id, generation) for generation in runs}
        kept = tuple(period for period in old if period in needed)
        if kept and kept[-1].attributes == present.attributes:
            return kept
        return (*kept, present)

    await _document(registers, bucket).update(change)


async def read_run_settings(
    registers: RegisterClient, bucket: Bucket, generation: int
) -> bytes | None:
    """Returns the settings of the run with this generation, or None without a record. Raises as Document.read."""
    period = _find(await _document(registers, bucket).read(), bucket.bucket_id, generation)
    return None if period is None else period.attributes


def _find(
    periods: Sequence[SettingsPeriod], bucket_id: BucketId, generation: int
) -> SettingsPeriod | None:
    for period in reversed(periods):
        if period.bucket_id == bucket_id and period.generation <= generation:
            return period
    return None


def _document(registers: RegisterClient, bucket: Bucket) -> Document[tuple[SettingsPeriod, ...]]:
    return Document(registers, f"run-settings/{bucket.name}".encode(), _decoder, ())
