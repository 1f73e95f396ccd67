"""Plans the changes to the other servers that a store writes to: remotes, tiers and notification targets.

All functions raise ConfigError for a declaration that cannot be applied, and the errors of cli.declared.current.
"""

from collections.abc import Mapping
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from cli.client import send_request
from cli.declared import current
from cli.declared.model import DeclaredRemote, DeclaredTarget
from cli.declared.steps import DeclarationPlan, PlanStep, diff, diff_if_changed, differing
from cluster.admin.api import remotes, tiers
from cluster.base.errors import ConfigError
from ext.notifications import api as targets

# The secrets that a target loses if it is replaced without them, with their descriptions. It keeps its signing secret.
_DROPPED_IF_OMITTED = {"token": "its `token`", "query": "the query of its URL"}


def plan_remotes(plan: DeclarationPlan, declared: Mapping[str, DeclaredRemote]) -> None:
    """Plans the remotes."""
    existing = current.read_remotes(plan.state)
    for name, new in declared.items():
        subject = f"remote {name}"
        plan.declare(subject, new)
        old = existing[name].settings if name in existing else None
        settings = replace(new.settings, accounts=tuple(sorted({*new.settings.accounts})))
        secret = plan.optional_secret(new.secret_key)
        details = diff_if_changed("settings", old, settings)
        if details and not secret:
            raise ConfigError(f"{subject}: creating or changing it needs its `secret_key`")
        fields = differing(settings=details)
        if secret:
            is_stored = old and send_request(plan.state, remotes.CompareRemoteSecret(name, secret))
            if not is_stored:
                details.append("+ secret_key (hidden)")
                fields.append("secret_key")
        if details:
            request = remotes.AddRemote(name, settings, secret, replace=old is not None)
            plan.put(subject, request, details, fields, exists=old is not None)
    for name in plan.pruned(existing, declared):
        plan.add("delete", f"remote {name}", remotes.RemoveRemote(name))


def plan_tiers(plan: DeclarationPlan, declared: Mapping[str, tiers.TierLocation]) -> None:
    """Plans the tiers. Only one that holds nothing can be deleted."""
    existing = current.read_tiers(plan.state)
    for name, location in declared.items():
        plan.declare(f"tier {name}")
        if name not in existing:
            details = diff("location", None, location)
            plan.add("create", f"tier {name}", tiers.AddTier(name, location), *details)
        elif location != existing[name]:
            raise ConfigError(f"tier {name}: its location cannot be changed")
    for name in plan.pruned(existing, declared):
        remove = partial(_remove_tier, plan.state, name)
        plan.deletions.append(PlanStep("delete", f"tier {name}", (), remove))


def _remove_tier(state: Path | None, name: str) -> None:
    progress = send_request(state, tiers.RemoveTier(name))
    while not progress.is_finished:
        progress = send_request(state, tiers.RemoveTier(name, join=True))


def plan_targets(plan: DeclarationPlan, declared: Mapping[str, DeclaredTarget]) -> None:
    """Plans the notification targets. Only one without pending events can be deleted."""
    existing = current.read_targets(plan.state)
    for name, new in declared.items():
        _plan_target(plan, name, existing[name].settings if name in existing else None, new)
    for name in plan.pruned(existing, declared):
        plan.add("delete", f"target {name}", targets.RemoveTarget(name))


def _plan_target(
    plan: DeclarationPlan, name: str, old: targets.TargetSettings | None, new: DeclaredTarget
) -> None:
    subject = f"target {name}"
    plan.declare(subject, new)
    url, _, query = new.settings.url.partition("?")  # the query counts as a secret
    shown = replace(new.settings, url=url, accounts=tuple(sorted({*new.settings.accounts})))
    token = plan.optional_secret(new.token)
    signing_secret = plan.optional_secret(new.signing_secret)
    secrets = {"token": token, "signing_secret": signing_secret, "query": query}
    added, omitted = _compare_secrets(plan, name, secrets, exists=old is not None)
    details = diff_if_changed("settings", old, shown)
    details += [f"+ {field} (hidden)" for field in added]
    if plan.has_all_secrets:
        details += [f"- {field}" for field in omitted]
    elif details and omitted:  # replacing the target would drop that secret
        raise ConfigError(f"{subject}: changing it needs {_DROPPED_IF_OMITTED[omitted[0]]}")
    if not details:
        return
    settings = replace(shown, url=new.settings.url)
    request = targets.AddTarget(name, settings, token, signing_secret, replace=old is not None)
    fields = differing(
        settings=old != shown or "query" in added,
        token="token" in added,
        signing_secret="signing_secret" in added,
    )
    plan.put(subject, request, details, fields, exists=old is not None)


def _compare_secrets(
    plan: DeclarationPlan, name: str, secrets: Mapping[str, str], *, exists: bool
) -> tuple[list[str], list[str]]:
    """Returns the names of a target's declared secrets that are new, and of its stored ones that would be dropped."""
    if not exists:
        return [field for field, secret in secrets.items() if secret], []
    differing = send_request(plan.state, targets.CompareTargetSecrets(name, **secrets))
    added = [field for field in differing if secrets[field]]
    omitted = [field for field in _DROPPED_IF_OMITTED if field in differing and not secrets[field]]
    return added, omitted
