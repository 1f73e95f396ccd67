"""The states of a bucket in a backup or a restore, which its provenance records. There is no I/O here.

state      provenance                     who may use it   what it means
OWN        none, or only `created`        everybody        applications use it; a restore only adds to it
PARTIAL    backup, closed, partial        the root key     its first backup has not copied the settings yet
BACKUP     backup, closed                 the root key     each run makes it equal to its original
GONE       backup, closed, gone=TIME      the root key     a run has found its original deleted
RESTORING  closed, run=TIME               the root key     a restore has created it, and is filling it
"""

import enum
import re
from collections.abc import Collection, Mapping

from cli.migrate.provenance import Provenance
from cluster.admin.api.backup import BucketOutline
from s3.buckets.provenance import BACKUP, CLOSED, PROVENANCE_SETTING
from s3.buckets.settings import BucketSettings

_PARTIAL = "partial"
_GONE = "gone"
_RUN = "run"


class BucketState(enum.Enum):
    """See the table above."""

    OWN = enum.auto()
    PARTIAL = enum.auto()
    BACKUP = enum.auto()
    GONE = enum.auto()
    RESTORING = enum.auto()

    @property
    def is_in_backup(self) -> bool:
        """Whether a run of a backup has made the bucket."""
        return self not in {BucketState.OWN, BucketState.RESTORING}


def state_of(bucket: BucketOutline) -> BucketState:
    """Returns the state that a bucket's provenance records."""
    fields = _provenance_of(bucket).settings
    if BACKUP not in fields:
        return BucketState.RESTORING if CLOSED in fields else BucketState.OWN
    if _PARTIAL in fields:
        return BucketState.PARTIAL
    return BucketState.GONE if _GONE in fields else BucketState.BACKUP


def _provenance_of(bucket: BucketOutline) -> Provenance:
    return Provenance.parse(bucket.provenance) or Provenance()


def _provenance_within(settings: BucketSettings) -> Provenance:
    stored = PROVENANCE_SETTING.within(settings)
    return Provenance.parse("" if stored is None else stored.text) or Provenance()


def lacks_settings(backup: BucketSettings) -> bool:
    """Returns whether these are the settings of a bucket in the state PARTIAL."""
    return _PARTIAL in _provenance_within(backup).settings


def is_copy_of(copy: BucketOutline, original: BucketOutline) -> bool:
    """Returns whether a backup or a restore has made one bucket from the other."""
    return _provenance_of(copy).created_ms == original.created_ms


def is_untouched(copy: BucketOutline) -> bool:
    """Returns whether a bucket is a backup in which only runs have changed objects."""
    return state_of(copy).is_in_backup and not is_used(copy)


def judge_backup(
    source: Mapping[str, BucketOutline], target: Mapping[str, BucketOutline]
) -> bool | None:
    """Returns whether the target is a copy of the source, or None if it has no buckets that could show that."""
    shared = source.keys() & target.keys()
    if any(is_copy_of(target[name], source[name]) for name in shared):
        return True
    is_blank = all(
        bucket.is_empty and not state_of(bucket).is_in_backup for bucket in target.values()
    )
    return None if is_blank else False


def partial_provenance(original: BucketOutline) -> Provenance:
    """Returns the provenance with which the backup of a bucket begins."""
    return Provenance(original.created_ms, {BACKUP: "0", CLOSED: "1", _PARTIAL: "1"})


def backup_provenance(created_ms: int, paused_rules: Collection[int]) -> Provenance:
    """Returns the provenance of a backup in which the lifecycle rules with these numbers are paused."""
    bits = sum(1 << number for number in paused_rules)
    return Provenance(created_ms, {BACKUP: f"{bits:x}", CLOSED: "1"})


def list_paused_rules(backup: BucketSettings) -> set[int]:
    """Returns the numbers of the lifecycle rules that were enabled in the original."""
    text = _provenance_within(backup).settings.get(BACKUP, "")
    bits = int(text, 16) if re.fullmatch("[0-9a-f]+", text) else 0
    return {number for number in range(bits.bit_length()) if bits >> number & 1}


def gone_provenance(backup: BucketOutline, now_ms: int) -> Provenance:
    """Returns the provenance of a backup whose original is found deleted at this time."""
    old = _provenance_of(backup)
    return Provenance(old.created_ms, {**old.settings, CLOSED: "1", _GONE: str(now_ms)})


def gone_since_ms(backup: BucketOutline) -> int | None:
    """Returns when a run has found the original deleted, or None if none has."""
    text = _provenance_of(backup).settings.get(_GONE, "")
    return int(text) if text.isdecimal() else None


def restoring_provenance(backup: BucketOutline, run_ms: int) -> Provenance:
    """Returns the provenance with which a restore creates a bucket, from the run that has ended then, or 0."""
    return Provenance(backup.created_ms, {CLOSED: "1", _RUN: str(run_ms)})


def is_from_other_run(restoring: BucketOutline, run_ms: int) -> bool:
    """Returns whether an unfinished restore has begun to fill a bucket from another run."""
    return _provenance_of(restoring).settings.get(_RUN) != str(run_ms)


def is_used(copy: BucketOutline) -> bool:
    """Returns whether a client has changed the objects of a copy."""
    return _provenance_of(copy).used_ms > 0
