"""Plans the changes to buckets and their settings."""

from collections.abc import Mapping
from functools import partial
from typing import Any

from msgspec import UNSET

from cli.declared import current
from cli.declared.bucket_settings import BUCKET_SETTINGS
from cli.declared.identities import policy_text
from cli.declared.model import DeclaredBucket, JsonObject
from cli.declared.revocations import is_narrowed
from cli.declared.steps import DeclarationPlan, PlanStep, diff, given
from cli.s3_client import send_s3
from cluster.admin.api.buckets import SetBucketDedup, SetBucketQuota
from cluster.base.errors import ConfigError
from s3.errors import S3Error
from s3.protocol.names import check_bucket_name


def plan_buckets(plan: DeclarationPlan, declared: Mapping[str, DeclaredBucket | None]) -> None:
    """Plans the buckets. Only an empty one can be deleted. Raises ConfigError, and the errors of `current`."""
    existing = current.read_buckets(plan.state)
    access_logs: list[PlanStep] = []  # they come last, because they name other buckets
    for name, entry in declared.items():
        subject = f"bucket {name}"
        old = existing.get(name)
        new = entry or DeclaredBucket()
        plan.declare(subject, new)
        if new.object_lock is not UNSET and new.versioning is UNSET:
            plan.declare_value(subject, "versioning", "enabled")
        if new.policy:
            _check_policy(plan, name, new.policy, exists=old is not None)
        wanted = _wanted_settings(name, new)
        if old is None:
            create = partial(send_s3, plan.state, "PUT", name, account=given(new.account, ""))
            plan.changes.append(PlanStep("create", subject, (), create))
        elif new.account not in {UNSET, old.account}:
            raise ConfigError(
                f"{subject}: it belongs to account {old.account}, and cannot be moved"
            )
        plan.set_quota(
            subject, old.quota if old else None, new.quota, partial(SetBucketQuota, name)
        )
        had_dedup = bool(old and old.dedup)
        dedup = bool(new.dedup)
        if new.dedup is not UNSET and dedup != had_dedup:
            details = diff("dedup", had_dedup, dedup)
            plan.add("change", subject, SetBucketDedup(name, dedup), *details, fields=["dedup"])
        settings = {} if old is None else current.read_settings(plan.state, name, wanted)
        for field, value in wanted.items():
            if value != settings.get(field):
                steps = access_logs if field == "access_log" else plan.changes
                steps.append(_change_setting(plan, name, field, settings.get(field), value))
    plan.changes += access_logs
    for name in plan.pruned(existing, declared):
        delete = partial(send_s3, plan.state, "DELETE", name)
        plan.deletions.append(PlanStep("delete", f"bucket {name}", (), delete))


def _check_policy(plan: DeclarationPlan, bucket: str, policy: JsonObject, *, exists: bool) -> None:
    """Raises ConfigError for an invalid policy, unless the bucket has it already.

    An exported policy names removed principals by their ids, and so could not be written again.
    """
    try:
        policy_text(f"bucket {bucket}", policy, of_bucket=bucket)
    except ConfigError:
        settings = current.read_settings(plan.state, bucket, ["policy"]) if exists else {}
        if settings.get("policy") != policy:
            raise


def _change_setting(plan: DeclarationPlan, bucket: str, field: str, old: Any, new: Any) -> PlanStep:
    """Returns the step that writes one setting of a bucket, or removes it if `new` is None."""
    setting = BUCKET_SETTINGS[field]
    method, body = setting.removal if new is None else ("PUT", setting.format(new))
    write = partial(send_s3, plan.state, method, bucket, query={setting.query: ""}, body=body)
    return PlanStep(
        "change",
        f"bucket {bucket}",
        tuple(diff(field, old, new)),
        write,
        (field,),
        only_revokes=lambda: field == "policy" and is_narrowed(old, new),
    )


def _wanted_settings(name: str, bucket: DeclaredBucket) -> dict[str, Any]:
    """Validates the declared settings, and returns them as the store would report them. Raises ConfigError."""
    values = {field: getattr(bucket, field) for field in BUCKET_SETTINGS}
    if bucket.object_lock is not UNSET:
        if bucket.versioning == "suspended":
            raise ConfigError(f"bucket {name}: object_lock needs versioning to be enabled")
        values["versioning"] = "enabled"
    wanted = {}
    field = "name"
    try:
        check_bucket_name(name)
        for field, value in values.items():
            setting = BUCKET_SETTINGS[field]
            if value is not UNSET:
                wanted[field] = setting.parse(setting.format(value)) if value else None
    except S3Error as error:
        details = "".join(f" ({detail}: {text!r})" for detail, text in error.fields.items())
        raise ConfigError(f"bucket {name}: {field}: {error.message}{details}") from error
    except ValueError as error:
        raise ConfigError(f"bucket {name}: {field}: {error}") from error
    return wanted
