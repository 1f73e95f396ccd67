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
from cli.declared.steps import DeclarationPlan, PlanStep, diff
from cluster.admin.api import remotes, tiers
from cluster.base.errors import ConfigError
from ext.notifications import api as targets


def plan_remotes(plan: DeclarationPlan, declared: Mapping[str, DeclaredRemote]) -> None:
    """Plans the remotes."""
    found = current.read_remotes(plan.state)
    for name, new in declared.items():
        subject = f"remote {name}"
        old = found[name].settings if name in found else None
        settings = replace(new.settings, accounts=tuple(sorted({*new.settings.accounts})))
        secret = plan.secret(new.secret_key) if new.secret_key else ""
        details = diff("settings", old, settings) if settings != old else []
        if details and not secret:
            raise ConfigError(f"{subject}: creating or changing it needs its `secret_key`")
        if secret and not (
            old and send_request(plan.state, remotes.CompareRemoteSecret(name, secret))
        ):
            details.append("+ secret_key (hidden)")
        if details:
            request = remotes.AddRemote(name, settings, secret, replace=old is not None)
            plan.add("change" if old else "create", subject, request, *details)
    for name in plan.pruned(found, declared):
        plan.add("delete", f"remote {name}", remotes.RemoveRemote(name))


def plan_tiers(plan: DeclarationPlan, declared: Mapping[str, tiers.TierLocation]) -> None:
    """Plans the tiers. Only one that holds nothing can be deleted."""
    found = current.read_tiers(plan.state)
    for name, location in declared.items():
        if name not in found:
            details = diff("location", None, location)
            plan.add("create", f"tier {name}", tiers.AddTier(name, location), *details)
        elif location != found[name]:
            raise ConfigError(f"tier {name}: its location cannot be changed")
    for name in plan.pruned(found, declared):
        remove = partial(_remove_tier, plan.state, name)
        plan.deletions.append(PlanStep("delete", f"tier {name}", (), remove))


def _remove_tier(state: Path | None, name: str) -> None:
    progress = send_request(state, tiers.RemoveTier(name))
    while not progress.is_finished:
        progress = send_request(state, tiers.RemoveTier(name, join=True))


def plan_targets(plan: DeclarationPlan, declared: Mapping[str, DeclaredTarget]) -> None:
    """Plans the notification targets. Only one without pending events can be deleted."""
    found = current.read_targets(plan.state)
    for name, new in declared.items():
        _plan_target(plan, name, found[name].settings if name in found else None, new)
    for name in plan.pruned(found, declared):
        plan.add("delete", f"target {name}", targets.RemoveTarget(name))


def _plan_target(
    plan: DeclarationPlan, name: str, old: targets.TargetSettings | None, new: DeclaredTarget
) -> None:
    subject = f"target {name}"
    url, _, query = new.settings.url.partition("?")  # the query counts as a secret
    shown = replace(new.settings, url=url, accounts=tuple(sorted({*new.settings.accounts})))
    token = plan.secret(new.token) if new.token else ""
    signing_secret = plan.secret(new.signing_secret) if new.signing_secret else ""
    secrets = {"token": token, "signing_secret": signing_secret, "query": query}
    differing = [field for field, secret in secrets.items() if secret]
    if old is not None:
        differing = send_request(plan.state, targets.CompareTargetSecrets(name, **secrets))
    details = diff("settings", old, shown) if shown != old else []
    details += [f"+ {field} (hidden)" for field in differing if secrets[field]]
    if plan.has_all_secrets:
        dropped = [
            field for field in ("token", "query") if field in differing and not secrets[field]
        ]
        details += [f"- {field}" for field in dropped]
        differing = [field for field in differing if field not in dropped]
    if not details:
        return
    for field, what in (("token", "its `token`"), ("query", "the query of its URL")):
        if field in differing and not secrets[field]:  # replacing the target would drop it
            raise ConfigError(f"{subject}: changing it needs {what}")
    settings = replace(shown, url=new.settings.url)
    request = targets.AddTarget(name, settings, token, signing_secret, replace=old is not None)
    plan.add("change" if old else "create", subject, request, *details)
