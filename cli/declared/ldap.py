"""Reads and plans the LDAP directory, the policies of its groups, and the users of its people.

Groups and people are named by their distinguished names. One that is gone from the directory is neither exported nor
pruned, and a declaration that still names it gives nothing to a successor with the same name.

All functions raise ConfigError for a declaration that cannot be applied, and the errors of cli.declared.current.
"""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import attrs
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from cli.client import send_request
from cli.declared import current
from cli.declared.identities import check_key_owners, plan_user
from cli.declared.model import DeclaredLdap, DeclaredUser
from cli.declared.steps import (
    EXISTENCE,
    DeclarationPlan,
    PlanStep,
    diff,
    diff_if_changed,
    differing,
)
from cluster.admin.api import ldap as api
from cluster.admin.api.base import AdminError, AdminRequest
from cluster.admin.api.iam import RemoveUser
from cluster.base.distinguished_names import exact_dn, normalize_dn
from cluster.base.errors import ConfigError
from cluster.base.ids import DEFAULT_ACCOUNT

_SUBJECT = "LDAP directory"


def read_ldap(state: Path | None) -> DeclaredLdap | UnsetType:
    """Returns the directory, with those of its users that have anything of their own."""
    directory = send_request(state, api.GetLdap())
    if directory is None:
        return UNSET
    users = current.read_users(state)
    return DeclaredLdap(
        settings=directory.settings,
        groups={group.group: group.policies for group in directory.groups if not group.is_missing},
        users={
            person.dn: replace(users[person.user], account=UNSET)
            for person in _list_people(state)
            if person.state != "left" and _has_anything(users.get(person.user))
        },
    )


def plan_ldap(plan: DeclarationPlan, declared: DeclaredLdap | None) -> None:
    """Plans the directory. None removes it, but takes its users with it only if the plan prunes."""
    directory = send_request(plan.state, api.GetLdap())
    plan.declare_value(_SUBJECT, EXISTENCE, declared is not None)
    if declared is None:
        if directory is not None:
            plan.add("delete", _SUBJECT, api.RemoveLdap(force=plan.prunes))
        return
    settings = _plan_settings(plan, None if directory is None else directory.settings, declared)
    if declared.groups is not UNSET:
        _plan_groups(plan, directory.groups if directory else [], declared.groups)
    if declared.users is not UNSET:
        _plan_users(plan, settings.account, declared.users)


def _plan_settings(
    plan: DeclarationPlan, old: api.LdapSettings | None, new: DeclaredLdap
) -> api.LdapSettings:
    given = new.settings or old
    if given is None:
        raise ConfigError(f"{_SUBJECT}: there is none yet, so it needs its `settings`")
    settings = replace(given, account=given.account or DEFAULT_ACCOUNT)
    plan.declare_value(_SUBJECT, "settings", new.settings)
    plan.declare_value(_SUBJECT, "bind_password", new.bind_password)
    password = plan.optional_secret(new.bind_password)
    details = diff_if_changed("settings", old, settings)
    if details and settings.bind_dn and not password:
        raise ConfigError(f"{_SUBJECT}: creating or changing it needs its `bind_password`")
    fields = differing(settings=details)
    if password:
        is_stored = old and send_request(plan.state, api.CompareLdapSecret(password))
        if not is_stored:
            details.append("+ bind_password (hidden)")
            fields.append("bind_password")
    if details:
        plan.put(_SUBJECT, api.SetLdap(settings, password), details, fields, exists=old is not None)
    return settings


def _plan_groups(
    plan: DeclarationPlan, groups: list[api.LdapGroupInfo], declared: Mapping[str, tuple[str, ...]]
) -> None:
    missing = {group.group: group.policies for group in groups if group.is_missing}
    present = {group.group: group.policies for group in groups if not group.is_missing}
    existing = missing | present  # a group that is present hides a missing one with its name
    wanted = _by_normalized_dn(declared)
    spellings = {normalize_dn(dn): dn for dn in declared}
    for dn, names in wanted.items():
        subject = f"LDAP group {dn}"
        old = existing.get(dn, ())
        new = tuple(sorted({*names}))
        plan.declare_value(subject, "grants", new)
        if new != old:
            details = diff("policies", old or None, new or None)
            plan.add(
                "change" if old else "create",
                subject,
                api.SetLdapGroup(spellings[dn], new),
                *details,
                fields=["grants"],
            )
            plan.references.setdefault("policy", {}).update(dict.fromkeys(new, subject))
    for dn in plan.pruned(present, wanted):
        plan.add("delete", f"LDAP group {dn}", api.SetLdapGroup(dn))


def _plan_users(
    plan: DeclarationPlan, account: str, declared: Mapping[str, DeclaredUser | None]
) -> None:
    people = _list_people(plan.state)
    spellings = {normalize_dn(dn): dn for dn in declared}
    # A person who is in the directory hides one with the same name who has left.
    names = {person.dn: person.user for person in people if person.state == "left"}
    names |= {person.dn: person.user for person in people if person.state != "left"}
    existing = current.read_users(plan.state)
    wanted = _by_normalized_dn(declared)
    check_key_owners(existing, {names.get(dn, dn): user for dn, user in wanted.items()})
    for dn, user in wanted.items():
        if dn in names:
            if not exact_dn(spellings[dn]).isascii() and spellings[dn] != dn:
                _check_meaning(plan, spellings[dn], names[dn])
            plan.lasting_subjects[f"user {names[dn]}"] = f"user {dn}"
            plan_user(plan, names[dn], existing.get(names[dn]), user or DeclaredUser())
        else:
            of_user = _NewUserPlan(**attrs.asdict(plan, recurse=False))
            of_user.add_user(spellings[dn])
            plan_user(
                of_user, dn, DeclaredUser(account=account, password=None), user or DeclaredUser()
            )
    present = [
        person.dn
        for person in people
        if person.state != "left" and _has_anything(existing.get(person.user))
    ]
    for dn in plan.pruned(present, wanted):
        plan.add("delete", f"user {names[dn]}", RemoveUser(names[dn]))


def _list_people(state: Path | None) -> list[api.LdapUserInfo]:
    """Lists the users, without those whose distinguished name can be mistaken for that of another entry."""
    return [
        person
        for person in send_request(state, api.ListLdapUsers())
        if person.dn == normalize_dn(person.dn)
    ]


def _check_meaning(plan: DeclarationPlan, dn: str, user: str) -> None:
    """Raises ConfigError if the directory takes a name for that of another person than the user's."""
    try:
        person = send_request(plan.state, api.FindLdapPerson(dn))
    except AdminError as error:
        if error.status != 404:
            raise
        return
    if person.dn != normalize_dn(dn):
        raise ConfigError(f"{_SUBJECT}: {dn!a} can be mistaken for user {user}: rename the entry")


class _NewUserPlan(DeclarationPlan):
    """Adds the steps for a user whose name is known only once the first of them has created it."""

    _name = ""

    def add_user(self, dn: str) -> None:
        def run() -> None:
            self._name = send_request(self.state, api.AddLdapUser(dn)).user

        self.changes.append(PlanStep("create", f"user {normalize_dn(dn)}", (), run))

    def _prepare(self, request: AdminRequest[Any]) -> Callable[[], object]:
        def run() -> None:
            fields = {"user", "name"}.intersection(request.__struct_fields__)
            send_request(self.state, replace(request, **dict.fromkeys(fields, self._name)))

        return run


def _by_normalized_dn[T](declared: Mapping[str, T]) -> dict[str, T]:
    normalized: dict[str, T] = {}
    for dn, entry in declared.items():
        if normalize_dn(dn) in normalized:
            raise ConfigError(f"{_SUBJECT}: {dn} is declared twice")
        normalized[normalize_dn(dn)] = entry
    return normalized


def _has_anything(user: DeclaredUser | None) -> bool:
    return user is not None and any(
        (
            user.policies,
            user.groups,
            user.disabled,
            user.quota,
            user.keys,
            user.inline_policies,
            user.details,
        )
    )
