"""Plans the changes to buckets and their settings."""

from collections.abc import Mapping
from functools import partial
from typing import Any

from msgspec import UNSET

from cli.declared import current
from cli.declared.bucket_settings import BUCKET_SETTINGS
from cli.declared.identities import policy_text
from cli.declared.model import DeclaredBucket
from cli.declared.steps import DeclarationPlan, PlanStep, diff, given
from cli.s3_client import send_s3
from cluster.admin.api.buckets import SetBucketDedup, SetBucketQuota
from cluster.base.errors import ConfigError
from s3.errors import S3Error
from s3.protocol.names import check_bucket_name


def plan_buckets(plan: DeclarationPlan, declared: Mapping[str, DeclaredBucket | None]) -> None:
    """Plans the buckets. Only an empty one can be deleted. Raises ConfigError, and the errors of `current`."""
    found = current.read_buckets(plan.state)
    access_logs: list[PlanStep] = []  # they come last, because they name other buckets
    for name, entry in declared.items():
        subject = f"bucket {name}"
        old = found.get(name)
        new = entry or DeclaredBucket()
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
        was = bool(old and old.dedup)
        dedup = bool(new.dedup)
        if new.dedup is not UNSET and dedup != was:
            plan.add("change", subject, SetBucketDedup(name, dedup), *diff("dedup", was, dedup))
        settings = {} if old is None else current.read_settings(plan.state, name, wanted)
        for field, value in wanted.items():
            if value != settings.get(field):
                setting = BUCKET_SETTINGS[field]
                method, body = setting.removal if value is None else ("PUT", setting.format(value))
                write = partial(
                    send_s3, plan.state, method, name, query={setting.query: ""}, body=body
                )
                details = tuple(diff(field, settings.get(field), value))
                steps = access_logs if field == "access_log" else plan.changes
                steps.append(PlanStep("change", subject, details, write))
    plan.changes += access_logs
    for name in plan.pruned(found, declared):
        delete = partial(send_s3, plan.state, "DELETE", name)
        plan.deletions.append(PlanStep("delete", f"bucket {name}", (), delete))


def _wanted_settings(name: str, bucket: DeclaredBucket) -> dict[str, Any]:
    """Validates the declared settings, and returns them as the store would report them. Raises ConfigError."""
    values = {field: getattr(bucket, field) for field in BUCKET_SETTINGS}
    if bucket.object_lock is not UNSET:
        if bucket.versioning == "suspended":
            raise ConfigError(f"bucket {name}: object_lock needs versioning to be enabled")
        values["versioning"] = "enabled"
    if bucket.policy:
        policy_text(f"bucket {name}", bucket.policy, of_bucket=name)
    wanted = {}
    field = "name"
    try:
        check_bucket_name(name)
        for field, value in values.items():
            setting = BUCKET_SETTINGS[field]
            if value is not UNSET:
                wanted[field] = setting.parse(setting.format(value)) if value else None
    except S3Error as error:
        raise ConfigError(f"bucket {name}: {field}: {error.message}") from error
    return wanted
