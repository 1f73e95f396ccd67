"""Decides whether a store may be overwritten, and which settings its buckets get. There is no I/O here."""

import json
import re
from collections.abc import Mapping

from msgspec.structs import replace

from cli.migrate.provenance import BACKUP, Provenance
from cluster.admin.api.backup import BucketOutline
from ext.backup.settings import portable_part
from s3.buckets.history import history_for_copy, with_history
from s3.buckets.lifecycle import LifecycleRule
from s3.buckets.settings import BucketSettings, PublicBlock
from s3.objects.lock import LockDefaults
from s3.ops.provenance import PROVENANCE_SETTING, StoredProvenance

# The field of a Provenance that marks a bucket until its restore has ended.
_RESTORING = "restoring"
_WITH_STORE = "1"
_ALONE = "alone"  # such a bucket does not show that the rest of its store may be overwritten
# These fields say how far the restore of a bucket has come.
NEW_BLOCK = (
    "new-block"  # it was created with IgnorePublicAcls, which is therefore no operator's setting
)
SETTLED = "settled"  # it has got its settings, so that any difference is an operator's
FINISHED = "finished"  # only the other buckets and the quotas are left
_PARTIAL = "partial"  # the field that marks a bucket in a backup until it has its settings
# The fields of BucketSettings that an operator can set, besides `block` and `lock`.
_SETTABLE = ("acl", "cors", "encryption", "lifecycle", "ownership", "policy", "tags")


def judge_store(
    source: Mapping[str, BucketOutline], target: Mapping[str, BucketOutline]
) -> bool | None:
    """Returns whether the target is a copy of the source, or None if it has no objects that could show that.

    Once a store has been restored, it is an original that applications change, and no longer a copy of its backup.
    """
    for name in source.keys() & target.keys():
        if not is_copy_of(target[name], source[name]):
            continue
        if is_restored_with_store(target[name]) or not is_backup(source[name]):
            return True
    is_original = any(
        is_put_back(target.get(name), bucket) or is_restored(target.get(name), bucket)
        for name, bucket in source.items()
    )
    is_empty = all(bucket.is_empty for bucket in target.values())
    return None if is_empty and not is_original else False


def is_copy_of(copy: BucketOutline, original: BucketOutline) -> bool:
    """Returns whether an earlier run has copied one bucket into the other."""
    return _provenance_of(copy).created_ms == original.created_ms


def _provenance_of(bucket: BucketOutline) -> Provenance:
    return Provenance.parse(bucket.provenance) or Provenance()


def is_being_restored(bucket: BucketOutline) -> bool:
    """Returns whether a restore of a bucket has begun, and has not copied all of it."""
    provenance = _provenance_of(bucket)
    return marks_restore(provenance) and not has_mark(provenance, FINISHED)


def is_marked(bucket: BucketOutline) -> bool:
    """Returns whether a restore that has begun to copy a bucket has not ended."""
    return marks_restore(_provenance_of(bucket))


def is_restored_with_store(bucket: BucketOutline) -> bool:
    """Returns whether a bucket has the mark of an unfinished restore of its whole store."""
    return _provenance_of(bucket).settings.get(_RESTORING) == _WITH_STORE


def marks_restore(provenance: Provenance | None) -> bool:
    """Returns whether a provenance is that of an unfinished restore."""
    return has_mark(provenance, _RESTORING)


def has_mark(provenance: Provenance | None, mark: str) -> bool:
    """Returns whether a provenance has a field such as SETTLED."""
    return provenance is not None and mark in provenance.settings


def with_mark(provenance: Provenance, mark: str) -> Provenance:
    """Returns the provenance with a field such as SETTLED."""
    return Provenance(provenance.created_ms, {**provenance.settings, mark: "1"})


def is_partial(bucket: BucketOutline) -> bool:
    """Returns whether the first backup of a bucket has ended before its settings were copied."""
    return _PARTIAL in _provenance_of(bucket).settings


def is_restored(copy: BucketOutline | None, backup: BucketOutline) -> bool:
    """Returns whether the restore of a backup into a bucket has ended."""
    return copy is not None and is_copy_of(copy, backup) and not is_being_restored(copy)


def is_put_back(target: BucketOutline | None, source: BucketOutline) -> bool:
    """Returns whether a backup is restored into the very bucket of which it was made."""
    return target is not None and is_backup(source) and is_copy_of(source, target)


def is_backup(bucket: BucketOutline) -> bool:
    """Returns whether a bucket was written by a backup, so that copying it is a restore."""
    return _paused_rules(bucket.provenance) is not None


def _paused_rules(provenance: str) -> int | None:
    bits = (Provenance.parse(provenance) or Provenance()).settings.get(BACKUP, "")
    return int(bits, 16) if re.fullmatch("[0-9a-f]+", bits) else None


def plan_provenance(original: BucketOutline, *, is_alone: bool) -> Provenance:
    """Returns the provenance of an unfinished copy, which is a backup even if its settings never arrive."""
    if not is_backup(original):
        return Provenance(original.created_ms, {BACKUP: "0", _PARTIAL: "1"})
    return Provenance(original.created_ms, {_RESTORING: _ALONE if is_alone else _WITH_STORE})


def plan_settings(original: BucketSettings, created_ms: int, now: float) -> BucketSettings:
    """Returns the settings for the copy of a bucket that was created at this time.

    A backup gets its lifecycle rules disabled, because it must lose only what its source has lost. Its provenance notes
    which of them were enabled, and a restore enables those again. The copy also learns how far back it can be
    rewound. `now` is in seconds since 1970.
    """
    stored = PROVENANCE_SETTING.within(original)
    paused = None if stored is None else _paused_rules(stored.text)
    if paused is not None:
        rules = [
            replace(rule, enabled=rule.enabled or bool(paused >> number & 1))
            for number, rule in enumerate(original.lifecycle)
        ]
        provenance = Provenance(created_ms)
    else:
        rules = [
            rule for rule in map(_without_transitions, original.lifecycle) if _has_action(rule)
        ]
        paused = sum(rule.enabled << number for number, rule in enumerate(rules))
        rules = [replace(rule, enabled=False) for rule in rules]
        provenance = Provenance(created_ms, {BACKUP: f"{paused:x}"})
    history = history_for_copy(original, created_ms if stored is None else 0, now)
    settings = with_history(replace(portable_part(original), lifecycle=tuple(rules)), history)
    return with_provenance(settings, provenance)


def with_provenance(settings: BucketSettings, provenance: Provenance) -> BucketSettings:
    """Returns the settings with another provenance."""
    return PROVENANCE_SETTING.set_to(StoredProvenance(provenance.encode()))(settings)


def list_own_settings(actual: BucketSettings, wanted: BucketSettings) -> list[str]:
    """Names the settings of a bucket that neither its creation nor the restore of `wanted` has given it."""
    stored = PROVENANCE_SETTING.within(actual)
    has_new_block = stored is not None and has_mark(Provenance.parse(stored.text), NEW_BLOCK)
    names = [
        name
        for name in _SETTABLE
        if getattr(actual, name) not in (getattr(BucketSettings(), name), getattr(wanted, name))
    ]
    is_new_block = has_new_block and has_block_of_new_buckets(actual)
    if not is_new_block and actual.block not in (PublicBlock(), wanted.block):
        names.append("public access block")
    if actual.lock.mode and actual.lock != wanted.lock:
        names.append("default retention")
    if actual.extensions.get("website") not in (None, wanted.extensions.get("website")):
        names.append("website")
    return names


def has_block_of_new_buckets(settings: BucketSettings) -> bool:
    """Returns whether a bucket has the public access block with which the extension `minio` creates each."""
    return settings.block == PublicBlock(ignore_acls=True)


def without_outdated_retention(actual: BucketSettings, wanted: BucketSettings) -> BucketSettings:
    """Removes a default retention that the source has changed, as it would apply to new copies."""
    if actual.lock == wanted.lock:
        return actual
    return replace(actual, lock=LockDefaults(enabled=actual.lock.enabled))


def without_lifted_denials(actual: BucketSettings, wanted: BucketSettings) -> BucketSettings:
    """Takes the source's policy if that lacks a Deny of the target's, which could otherwise refuse the copying.

    Any other change of the policy follows the versions, so that a new Deny does not keep the earlier ones out.
    """
    kept = _denials_of(wanted.policy)
    if all(denial in kept for denial in _denials_of(actual.policy)):
        return actual
    return replace(actual, policy=wanted.policy, policy_ids=wanted.policy_ids)


def _denials_of(policy: str) -> list[object]:
    statements = json.loads(policy or "{}").get("Statement", [])
    if isinstance(statements, dict):
        statements = [statements]
    return [statement for statement in statements if statement.get("Effect") == "Deny"]


def _without_transitions(rule: LifecycleRule) -> LifecycleRule:
    return replace(rule, transitions=(), old_transitions=())


def _has_action(rule: LifecycleRule) -> bool:
    return rule.expires_versions or rule.upload_days is not None
