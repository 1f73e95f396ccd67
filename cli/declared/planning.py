"""Plans a whole declaration, and exports the state of a store as one.

Both are clients of the ordinary admin and S3 operations, so each step is authorized and audited like any other. They
block, and raise AdminError, S3Refusal or OSError if a request fails.
"""

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import msgspec
from msgspec import UNSET, UnsetType

from cli.client import send_request, sharing_connection
from cli.declared import current, destinations, identities
from cli.declared.buckets import plan_buckets
from cli.declared.ldap import plan_ldap, read_ldap
from cli.declared.model import Declaration, DeclaredLdap
from cli.declared.scrub import plan_scrub_window, read_scrub_window
from cli.declared.snapshots import plan_schedules, with_schedules
from cli.declared.steps import DeclarationPlan, PlanStep, given
from cluster.admin.api.base import AdminError, AdminRequest
from cluster.admin.api.groups import ListGroups
from cluster.admin.api.iam import ListPolicies
from cluster.base.errors import ConfigError
from cluster.base.ids import DEFAULT_ACCOUNT

# In an order in which everything exists before it is referred to.
_PLANNERS: dict[str, Any] = {
    "encryption_keys": identities.plan_encryption_keys,
    "policies": identities.plan_policies,
    "policy_details": identities.plan_policy_details,
    "accounts": identities.plan_accounts,
    "groups": identities.plan_groups,
    "users": identities.plan_users,
    "oidc_providers": identities.plan_providers,
    "ldap": plan_ldap,
    "roles": identities.plan_roles,
    "remotes": destinations.plan_remotes,
    "tiers": destinations.plan_tiers,
    "targets": destinations.plan_targets,
    "buckets": plan_buckets,
    "scrub_window": plan_scrub_window,
}


def plan_declaration(
    state: Path | None,
    declaration: Declaration,
    directory: Path,
    *,
    prunes: bool = False,
    environment: Mapping[str, str] = os.environ,
    has_all_secrets: bool = False,
) -> list[PlanStep]:
    """Returns the steps that bring a store to the declared state, and changes nothing. Raises ConfigError.

    For the arguments, see DeclarationPlan. Sections that the declaration omits are neither read nor pruned.
    """
    plan = DeclarationPlan(state, directory, prunes, environment, has_all_secrets)
    fill_plan(plan, declaration)
    return plan.steps


def fill_plan(plan: DeclarationPlan, declaration: Declaration) -> None:
    """Adds the steps and the values of a declaration to a plan. Raises ConfigError."""
    for section, planner in _PLANNERS.items():
        if (declared := getattr(declaration, section)) is not UNSET:
            planner(plan, declared)
    plan_schedules(plan, declaration)
    _check_references(plan, declaration)


def _check_references(plan: DeclarationPlan, declaration: Declaration) -> None:
    """Raises ConfigError if a step attaches a policy or a group that neither is declared nor exists.

    A caller who may not list them finds out when the step runs.
    """
    listings: dict[str, AdminRequest[Any]] = {"policy": ListPolicies(), "group": ListGroups()}
    declared = {"policy": {*(declaration.policies or ())}, "group": {*(declaration.groups or ())}}
    for noun, request in listings.items():
        subjects = plan.references.get(noun, {})
        undeclared = subjects.keys() - declared[noun]
        if not undeclared:
            continue
        try:
            existing = {getattr(row, noun) for row in send_request(plan.state, request)}
        except AdminError as error:
            if error.status == 403:
                continue
            raise
        if unknown := undeclared - existing:
            name = min(unknown)
            raise ConfigError(f"{subjects[name]}: there is no {noun} {name}")


@sharing_connection()
def export_declaration(state: Path | None) -> Declaration:
    """Returns the state of a store without its secrets, and without the fields that have their default values."""
    buckets = current.read_whole_buckets(state)
    accounts = current.read_accounts(state)
    if not accounts[DEFAULT_ACCOUNT].quota:
        del accounts[DEFAULT_ACCOUNT]
    exported = Declaration(
        encryption_keys=current.read_encryption_keys(state),
        policies=current.read_policies(state),
        policy_details=current.read_policy_details(state) or UNSET,
        accounts=_without_defaults(accounts),
        groups=_without_defaults(current.read_groups(state)),
        users=_without_defaults(current.without_ldap(current.read_users(state))),
        roles=_if_served(lambda state: _without_defaults(current.read_roles(state)), state),
        oidc_providers=current.read_providers(state),
        ldap=_if_served(_export_ldap, state),
        remotes=_if_served(current.read_remotes, state),
        tiers=_if_served(current.read_tiers, state),
        targets=_if_served(current.read_targets, state),
        buckets=_without_defaults(buckets),
        scrub_window=_if_served(read_scrub_window, state),
    )
    return with_schedules(state, exported)


def _export_ldap(state: Path | None) -> DeclaredLdap | UnsetType:
    directory = read_ldap(state)
    if directory is UNSET:
        return UNSET
    return msgspec.structs.replace(directory, users=_without_defaults(given(directory.users, {})))


def _if_served[T](read: Callable[[Path | None], T], state: Path | None) -> T | UnsetType:
    """Returns a section, or UNSET if the node is too old for it, or has disabled the extension that serves it."""
    try:
        return read(state)
    except AdminError as error:
        if error.status == 404:
            return UNSET
        raise


def _without_defaults(entries: dict[str, Any]) -> dict[str, Any]:
    shortened = {}
    for name, entry in entries.items():
        fields = {field: value or UNSET for field, value in msgspec.structs.asdict(entry).items()}
        if fields.get("account") == DEFAULT_ACCOUNT:
            fields["account"] = UNSET
        if fields.get("keys"):
            fields["keys"] = _without_defaults(entry.keys)
        shortened[name] = type(entry)(**fields)
    return shortened
