"""Decides whether a store may be overwritten, and which settings its buckets get. There is no I/O here."""

import re
from collections.abc import Mapping

from msgspec.structs import replace

from cli.migrate.provenance import Provenance
from cluster.admin.api.backup import BucketOutline
from ext.backup.settings import portable_part
from s3.buckets.encryption import BucketEncryption
from s3.buckets.lifecycle import LifecycleRule
from s3.buckets.settings import BucketSettings
from s3.objects.lock import LockDefaults
from s3.ops.provenance import PROVENANCE_SETTING, StoredProvenance

# The field of a Provenance that marks a backup. In hexadecimal, bit n says that lifecycle rule n is paused.
_BACKUP = "backup"
_RESTORING = "restoring"  # the field that marks a bucket until its restore has ended


def judge_store(
    source: Mapping[str, BucketOutline], target: Mapping[str, BucketOutline]
) -> bool | None:
    """Returns whether the target is a copy of the source, or None if it has no objects that could show that.

    Once a store has been restored, it is an original that applications change, and no longer a copy of its backup.
    """
    for name in source.keys() & target.keys():
        recorded = Provenance.parse(target[name].provenance)
        if recorded is None or recorded.created_ms != source[name].created_ms:
            continue
        if is_being_restored(target[name]) or not is_backup(source[name]):
            return True
    return None if all(bucket.is_empty for bucket in target.values()) else False


def is_being_restored(bucket: BucketOutline) -> bool:
    """Returns whether a restore of a bucket has begun, and has not copied all of it."""
    return _RESTORING in (Provenance.parse(bucket.provenance) or Provenance()).settings


def is_backup(bucket: BucketOutline) -> bool:
    """Returns whether a bucket was written by a backup, so that copying it is a restore."""
    return _paused_rules(bucket.provenance) is not None


def _paused_rules(provenance: str) -> int | None:
    bits = (Provenance.parse(provenance) or Provenance()).settings.get(_BACKUP, "")
    return int(bits, 16) if re.fullmatch("[0-9a-f]+", bits) else None


def plan_provenance(original: BucketOutline) -> Provenance:
    """Returns the provenance of a new copy, which is a backup even if its settings never arrive."""
    return Provenance(
        original.created_ms, {_RESTORING: "1"} if is_backup(original) else {_BACKUP: "0"}
    )


def plan_settings(
    original: BucketSettings, created_ms: int, *, is_whole: bool = True
) -> BucketSettings:
    """Returns the settings for the copy of a bucket that was created at this time.

    A backup gets its lifecycle rules disabled, because it must lose only what its source has lost. Its provenance notes
    which of them were enabled, and a restore enables those again. A restore ends only if the copy `is_whole`.
    """
    stored = PROVENANCE_SETTING.within(original)
    paused = None if stored is None else _paused_rules(stored.text)
    if paused is not None:
        rules = [
            replace(rule, enabled=rule.enabled or bool(paused >> number & 1))
            for number, rule in enumerate(original.lifecycle)
        ]
        provenance = Provenance(created_ms, {} if is_whole else {_RESTORING: "1"})
    else:
        rules = [
            rule for rule in map(_without_transitions, original.lifecycle) if _has_action(rule)
        ]
        paused = sum(rule.enabled << number for number, rule in enumerate(rules))
        rules = [replace(rule, enabled=False) for rule in rules]
        provenance = Provenance(created_ms, {_BACKUP: f"{paused:x}"})
    settings = replace(portable_part(original), lifecycle=tuple(rules))
    return PROVENANCE_SETTING.set_to(StoredProvenance(provenance.encode()))(settings)


def without_outdated_defaults(actual: BucketSettings, wanted: BucketSettings) -> BucketSettings:
    """Removes a default retention or encryption that the source has changed, as it would apply to new copies."""
    if actual.lock != wanted.lock:
        actual = replace(actual, lock=LockDefaults(enabled=actual.lock.enabled))
    if actual.encryption != wanted.encryption:
        actual = replace(actual, encryption=BucketEncryption())
    return actual


def _without_transitions(rule: LifecycleRule) -> LifecycleRule:
    return replace(rule, transitions=(), old_transitions=())


def _has_action(rule: LifecycleRule) -> bool:
    return rule.expires_versions or rule.upload_days is not None
