"""Decides which settings a bucket gets in a backup, and when it is restored. There is no I/O here."""

import json

from msgspec.structs import astuple, replace

from cli.migrate.provenance import Provenance
from cli.migrate.store.states import backup_provenance, list_paused_rules
from cluster.admin.api.backup import BucketOutline
from ext.backup.settings import portable_part
from s3.buckets.history import history_for_copy, with_history
from s3.buckets.lifecycle import LifecycleRule
from s3.buckets.ownership import ENFORCED
from s3.buckets.provenance import PROVENANCE_SETTING, StoredProvenance
from s3.buckets.settings import BucketSettings, PublicBlock
from s3.objects.lock import LockDefaults

type _Statement = dict[str, object]

# The fields of BucketSettings that an operator can set, besides `lock`, and their names for people.
_SETTABLE = {
    "acl": "acl",
    "block": "public access block",
    "cors": "cors",
    "encryption": "encryption",
    "lifecycle": "lifecycle",
    "ownership": "ownership",
    "policy": "policy",
    "tags": "tags",
}


def plan_backup_settings(original: BucketSettings, created_ms: int, now: float) -> BucketSettings:
    """Returns the settings for the backup of a bucket that was created at this time.

    The lifecycle rules are disabled, because a backup must lose only what its source has lost. Its provenance notes
    which of them were enabled. The copy also learns how far back it can be rewound. `now` is in seconds since 1970.
    """
    rules = [rule for rule in map(_without_transitions, original.lifecycle) if _has_action(rule)]
    paused = {number for number, rule in enumerate(rules) if rule.enabled}
    lifecycle = tuple(replace(rule, enabled=False) for rule in rules)
    began_empty = PROVENANCE_SETTING.within(original) is None
    history = history_for_copy(original, created_ms if began_empty else 0, now)
    settings = with_history(replace(portable_part(original), lifecycle=lifecycle), history)
    return with_provenance(settings, backup_provenance(created_ms, paused))


def plan_restored_settings(
    backup: BucketOutline, settings: BucketSettings, *, resumes_rules: bool
) -> BucketSettings:
    """Returns the settings that open a restored bucket. `resumes_rules` enables the lifecycle rules again."""
    paused = list_paused_rules(settings) if resumes_rules else set()
    lifecycle = tuple(
        replace(rule, enabled=rule.enabled or number in paused)
        for number, rule in enumerate(settings.lifecycle)
    )
    restored = replace(portable_part(settings), lifecycle=lifecycle)
    return with_provenance(restored, Provenance(backup.created_ms))


def narrow_to_both(then: BucketSettings, latest: BucketSettings) -> BucketSettings:
    """Returns the settings of a run, changed to grant and to lock only what the latest ones do, too.

    Either may be wrong: an intruder may have made the later change, or an operator may have revoked something by it.
    """
    blocks = zip(astuple(then.block), astuple(latest.block), strict=True)
    return replace(
        then,
        policy=_intersect_policies(then.policy, latest.policy),
        policy_ids=tuple((dict(then.policy_ids) | dict(latest.policy_ids)).items()),
        acl=then.acl if then.acl == latest.acl else None,
        ownership=ENFORCED if latest.ownership == ENFORCED else then.ownership,
        block=PublicBlock(*map(any, blocks)),
        has_block=then.has_block or latest.has_block,
        lock=then.lock if then.lock == latest.lock else LockDefaults(enabled=latest.lock.enabled),
    )


def _intersect_policies(then: str, latest: str) -> str:
    """Returns a policy with the Allow statements that both have, and the Deny statements that either has."""
    if then == latest:
        return then
    old = _statements_of(then)
    new = _statements_of(latest)
    statements = [entry for entry in old if entry in new or _is_denial(entry)]
    statements += [entry for entry in new if entry not in old and _is_denial(entry)]
    if not statements:
        return ""
    return json.dumps(json.loads(then or latest) | {"Statement": statements})


def list_changed_settings(then: BucketSettings, latest: BucketSettings) -> list[str]:
    """Names the settings that differ between two runs, for people."""
    names = _SETTABLE | {"lock": "object lock"}
    return [name for field, name in names.items() if getattr(then, field) != getattr(latest, field)]


def with_provenance(settings: BucketSettings, provenance: Provenance) -> BucketSettings:
    """Returns the settings with another provenance."""
    return PROVENANCE_SETTING.set_to(StoredProvenance(provenance.encode()))(settings)


def list_own_settings(actual: BucketSettings, wanted: BucketSettings) -> list[str]:
    """Names the settings of a bucket that are neither the defaults, nor as in `wanted`."""
    names = [
        name
        for field, name in _SETTABLE.items()
        if getattr(actual, field) not in (getattr(BucketSettings(), field), getattr(wanted, field))
    ]
    if actual.lock.mode and actual.lock != wanted.lock:
        names.append("default retention")
    if actual.extensions.get("website") not in (None, wanted.extensions.get("website")):
        names.append("website")
    return names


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


def _denials_of(policy: str) -> list[_Statement]:
    return list(filter(_is_denial, _statements_of(policy)))


def _statements_of(policy: str) -> list[_Statement]:
    statements = json.loads(policy or "{}").get("Statement", [])
    return [statements] if isinstance(statements, dict) else list(statements)


def _is_denial(statement: _Statement) -> bool:
    return statement.get("Effect") == "Deny"


def _without_transitions(rule: LifecycleRule) -> LifecycleRule:
    return replace(rule, transitions=(), old_transitions=())


def _has_action(rule: LifecycleRule) -> bool:
    return rule.expires_versions or rule.upload_days is not None
