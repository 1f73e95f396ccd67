"""Turns MinIO's export into a declaration that gives nobody more permissions than they had. Pure.

A user is left out if one of its policies or groups cannot be carried over, because that may contain a Deny.
"""

import json
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

import attrs

from cli.declared.model import (
    Declaration,
    DeclaredGroup,
    DeclaredKey,
    DeclaredUser,
    JsonObject,
    SecretSource,
)
from cli.declared.steps import given
from cli.migrate.minio.export import ExportedKey, ExportedMapping, IamExport
from cli.migrate.report import Finding
from cluster.access.records import (
    MAX_DOCUMENT,
    MAX_GROUPS,
    MAX_POLICIES,
    check_given_key,
    check_name,
    sorted_names,
)
from cluster.base.errors import ConfigError
from cluster.base.ids import DEFAULT_ACCOUNT
from ext.minio.access_keys import ROOT_USER_POLICY
from ext.minio.calls import minio_expiry_ms
from ext.minio.names import user_name_for
from ext.minio.translation import inherits_policy, translate_policy
from s3.policies.conditions import PolicyError
from s3.policies.language import ARN, BUILT_IN

_ENABLED = frozenset({"enabled", "on"})
# The claims of a service account that belongs to an LDAP or OpenID Connect identity.
_OF_PROVIDER = frozenset({"ldapUser", "ldapUsername", "iss", "roleArn"})
_EXTERNAL = (
    "The policies of LDAP and OpenID Connect identities are not carried over. Set up single sign-on with "
    "`storectl oidc set`, or create users."
)
_READONLY = (
    "This policy can allow less here: it does not cover requests for a version. If they are needed, attach a policy "
    "that allows s3:GetObjectVersion."
)
_IN_DISABLED_GROUP = (
    "This user is disabled here, because MinIO refuses all requests of a member of a disabled group. Here, such a "
    "group only withholds its own policies. Use `storectl user enable` if the user should have access."
)
_NO_PARENT = (
    "This service account belongs to an LDAP or OpenID Connect identity, to a user that was left out, or to a root "
    "user other than --source-access-key. Create it with `storectl key create`."
)


@attrs.define
class ImportedIdentities:
    """The result of a conversion. `secrets` holds the variables that the keys of the declaration refer to."""

    declaration: Declaration
    secrets: dict[str, str] = attrs.field(repr=False)
    findings: list[Finding]


def convert_export(export: IamExport, *, source_key: str, now_ms: int) -> ImportedIdentities:
    """Converts an export. `source_key` is an access key of MinIO: that of its root if the export lacks it."""
    conversion = _Conversion(export, now_ms)
    conversion.add_policies()
    conversion.add_groups()
    conversion.add_users()
    is_root = source_key not in export.users and source_key not in export.svcaccts
    conversion.add_service_accounts(source_key if is_root else None)
    conversion.report_external_mappings()
    declaration = Declaration(
        policies=conversion.policies, groups={**conversion.groups}, users={**conversion.users}
    )
    return ImportedIdentities(declaration, conversion.secrets, conversion.findings)


class _Conversion:
    def __init__(self, export: IamExport, now_ms: int) -> None:
        self._export, self._now_ms = export, now_ms
        self._policy_names: dict[str, str] = {}  # ours by MinIO's
        self._keys: dict[str, dict[str, DeclaredKey | None]] = {}  # by MinIO's name of the user
        self.policies: dict[str, JsonObject] = {}
        self.groups: dict[str, DeclaredGroup] = {}
        self.users: dict[str, DeclaredUser] = {}
        self.secrets: dict[str, str] = {}
        self.findings: list[Finding] = []

    def add_policies(self) -> None:
        mappings = (*self._export.user_mappings.values(), *self._export.group_mappings.values())
        held = {name for mapping in mappings for name in mapping.names}
        for name, original in self._export.policies.items():
            subject, ours = f"policy {name}", name
            try:
                document = self._translate(subject, original, is_held=name in held)
                if name in BUILT_IN and not _is_built_in(name, document):
                    ours = f"minio-{name}"
                    if ours in self._export.policies:
                        raise ConfigError(f"the names {name} and {ours} are both taken")  # noqa: TRY301
                    self._report(
                        subject,
                        "This policy differs from the built-in one, so its name begins with minio-.",
                        is_loss=False,
                    )
                if ours not in BUILT_IN:
                    self.policies[check_name("policy", ours)] = document
                elif name == "readonly" and name in held:
                    self._report(subject, _READONLY, is_loss=False)
                self._policy_names[name] = ours
            except ConfigError as error:
                self._leave_out(subject, error)

    def add_groups(self) -> None:
        for name, group in self._export.groups.items():
            try:
                self.groups[check_name("group", name)] = DeclaredGroup(
                    policies=self._policies_of(self._export.group_mappings.get(name)),
                    disabled=group.status not in _ENABLED,
                )
            except ConfigError as error:
                self._leave_out(f"group {name}", error)

    def add_users(self) -> None:
        memberships: dict[str, list[str]] = {}
        for name, group in self._export.groups.items():
            for member in group.members or ():
                memberships.setdefault(member, []).append(name)
        for name, user in self._export.users.items():
            try:
                groups = sorted_names(memberships.get(name, ()), "groups per user", MAX_GROUPS)
                _require_all("group", groups, self.groups)
                policies = self._policies_of(self._export.user_mappings.get(name))
                key = DeclaredKey(secret=self._secret(name, user.secret_key))
                is_disabled = user.status not in _ENABLED
                if not is_disabled and any(self.groups[one].disabled for one in groups):
                    is_disabled = True
                    self._report(f"user {name}", _IN_DISABLED_GROUP, is_loss=False)
                self._add_user(name, policies, groups, is_disabled=is_disabled)
                self._keys[name][name] = key
            except ConfigError as error:
                self._leave_out(f"user {name}", error)

    def add_service_accounts(self, root: str | None) -> None:
        for name, key in self._export.svcaccts.items():
            subject, expires_ms = f"key {name}", minio_expiry_ms(key.expiration)
            if expires_ms is not None and expires_ms <= self._now_ms:
                self._report(
                    subject, "This service account has expired, and is left out.", is_loss=False
                )
            elif _OF_PROVIDER & {*(key.claims or ())} or (
                key.parent != root and key.parent not in self._keys
            ):
                self._report(subject, _NO_PARENT)
            else:
                try:
                    self._add_service_account(name, key, expires_ms)
                except ConfigError as error:
                    self._leave_out(subject, error)

    def report_external_mappings(self) -> None:
        export = self._export
        users = (export.user_mappings.keys() - export.users.keys()) | export.stsuser_mappings.keys()
        groups = (
            export.group_mappings.keys() - export.groups.keys()
        ) | export.stsgroup_mappings.keys()
        for kind, names in (("user", users), ("group", groups)):
            for name in sorted(names):
                self._report(f"{kind} {name}", _EXTERNAL)

    def _add_service_account(self, name: str, key: ExportedKey, expires_ms: int | None) -> None:
        inherits = inherits_policy(key.session_policy)
        if key.session_policy is None and (key.claims or {}).get("sa-policy") == "embedded-policy":
            raise ConfigError("the export lacks its policy")
        declared = DeclaredKey(
            secret=self._secret(name, key.secret_key),
            expires=datetime.fromtimestamp(expires_ms / 1000, UTC) if expires_ms else None,
            policy=None
            if inherits
            else self._translate(f"key {name}", key.session_policy, is_held=True),
            disabled=key.status not in _ENABLED,
        )
        _require_same_name(key.parent, [declared.policy])
        if key.parent not in self._keys:
            self._add_user(key.parent, (ROOT_USER_POLICY,), (), is_disabled=False)
            reason = f"The service accounts of the root belong to this user, which has the policy {ROOT_USER_POLICY}."
            self._report(f"user {key.parent}", reason, is_loss=False)
        self._keys[key.parent][name] = declared
        if key.name or key.description:
            reason = (
                f"Its name {key.name!r} and its description {key.description!r} are not stored."
            )
            self._report(f"key {name}", reason, is_loss=False)

    def _add_user(
        self, name: str, policies: tuple[str, ...], groups: tuple[str, ...], *, is_disabled: bool
    ) -> None:
        ours = user_name_for(name)
        if ours != name:
            if ours in self._export.users:
                raise ConfigError(f"the name {ours}, which it would get, is taken")
            held = [
                *policies,
                *(one for group in groups for one in given(self.groups[group].policies, ())),
            ]
            _require_same_name(name, [self.policies.get(one) for one in held])
            reason = f"This user is named {ours} here. Its access key stays the same."
            self._report(f"user {name}", reason, is_loss=False)
        keys = self._keys[name] = {}
        self.users[ours] = DeclaredUser(
            account=DEFAULT_ACCOUNT,
            policies=policies,
            groups=groups,
            disabled=is_disabled,
            keys=keys,
        )

    def _policies_of(self, mapping: ExportedMapping | None) -> tuple[str, ...]:
        """Returns our names of the policies. MinIO ignores a name that has no policy. Raises ConfigError."""
        names = [
            name for name in (mapping.names if mapping else ()) if name in self._export.policies
        ]
        _require_all("policy", names, self._policy_names)
        return sorted_names(
            (self._policy_names[name] for name in names), "policies per user or group", MAX_POLICIES
        )

    def _translate(self, subject: str, original: object, *, is_held: bool) -> JsonObject:
        """Returns our form of a policy, and reports what it loses. Raises ConfigError."""
        try:
            translated = translate_policy(original)
        except PolicyError as error:
            raise ConfigError(f"the policy is invalid: {error}") from error
        if len(json.dumps(translated.document)) > MAX_DOCUMENT:
            raise ConfigError(f"the policy has more than {MAX_DOCUMENT} bytes")
        for loss in translated.losses:
            self._report(
                subject,
                loss if is_held else f"{loss} No user or group has this policy.",
                is_loss=is_held,
            )
        for difference in translated.differences if is_held else ():
            self._report(subject, difference, is_loss=False)
        return translated.document

    def _secret(self, key_id: str, secret: str) -> SecretSource:
        check_given_key(key_id, secret)
        self.secrets[key_id] = secret
        return SecretSource(env=key_id)

    def _leave_out(self, subject: str, error: ConfigError) -> None:
        self._report(subject, f"This was left out: {error}.")

    def _report(self, subject: str, reason: str, *, is_loss: bool = True) -> None:
        self.findings.append(Finding(is_loss=is_loss, reason=reason, subject=subject))


def _require_all(kind: str, names: Iterable[str], carried: Iterable[str]) -> None:
    for name in names:
        if name not in carried:
            raise ConfigError(f"it depends on the {kind} {name}, which was left out")


def _require_same_name(user: str, policies: Sequence[object]) -> None:
    """Raises ConfigError if a user gets another name, on which one of its policies depends."""
    if user_name_for(user) != user and "aws:username" in json.dumps(policies).lower():
        raise ConfigError("the user needs another name here, but a policy refers to aws:username")


def _is_built_in(name: str, document: JsonObject) -> bool:
    """Returns whether a translated policy says what the built-in one does. MinIO lets operators replace these."""
    statements = document["Statement"]
    is_plain = all(
        one.keys() - {"Sid"} == {"Effect", "Action", "Resource"}
        and one["Effect"] == "Allow"
        and {"*", f"{ARN}*"} & {*one["Resource"]}
        for one in statements
    )
    built_in = translate_policy(json.loads(BUILT_IN[name])).document["Statement"]
    return is_plain and _actions_of(statements) == _actions_of(built_in)


def _actions_of(statements: Iterable[JsonObject]) -> set[str]:
    return {action for statement in statements for action in statement["Action"]}
