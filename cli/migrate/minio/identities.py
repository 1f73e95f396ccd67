"""Turns MinIO's export into a declaration that gives nobody more permissions than they had. Pure.

A user is left out if one of its policies or groups cannot be carried over, because that may contain a Deny. A
person of an LDAP directory can sign in regardless, so such a policy is replaced by one that denies everything.
"""

import json
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from functools import partial

import attrs
from msgspec import UNSET, UnsetType

from cli.declared.model import (
    Declaration,
    DeclaredGroup,
    DeclaredKey,
    DeclaredLdap,
    DeclaredUser,
    JsonObject,
    SecretSource,
)
from cli.declared.steps import given
from cli.migrate.minio.export import ExportedKey, ExportedMapping, IamExport
from cli.migrate.minio.ldap import FoundEntries, as_dn, external_groups, external_users, ldap_parent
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
from ext.minio.names import migrated_policy_name, user_name_for
from ext.minio.translation import DENY_EVERYTHING, inherits_policy, translate_policy
from ext.minio.values import ROOT_USER_POLICY, minio_expiry_ms
from s3.policies.conditions import PolicyError
from s3.policies.language import ARN, BUILT_IN

# What MinIO's policy `diagnostics` allows.
DIAGNOSTIC_ACTIONS = (
    "admin:BandwidthMonitor",
    "admin:ConsoleLog",
    "admin:OBDInfo",
    "admin:Profiling",
    "admin:Prometheus",
    "admin:ServerInfo",
    "admin:ServerTrace",
    "admin:TopLocksInfo",
)
_ENABLED = frozenset({"enabled", "on"})
# The claims of a service account that belongs to an OpenID Connect identity.
_OF_PROVIDER = frozenset({"ldapUser", "ldapUsername", "iss", "roleArn"})
_EXTERNAL = (
    "The policies of OpenID Connect identities are not carried over. Set up single sign-on with "
    "`storectl oidc set`, or create users."
)
_NO_DIRECTORY = (
    "This belongs to an LDAP identity, and is left out. Connect the directory with `storectl ldap set`, and run the "
    "migration again."
)
_NOT_IN_DIRECTORY = (
    "This is left out, because the target does not find its LDAP identity. If that still exists, compare the bases "
    "and filters of `storectl ldap show` with MinIO's."
)
_NESTED = (
    "The members of the groups within these groups get their policies here, but not in MinIO. To prevent that, use "
    "`storectl ldap set --no-nested-groups`."
)
_RENAMED_POLICY = "This policy differs from the built-in one, so its name begins with minio-."
_DENIED = "minio-denied"
_IN_DISABLED_GROUP = (
    "This user is disabled here, because MinIO refuses all requests of a member of a disabled group. Here, such a "
    "group only withholds what it allows. Use `storectl user enable` if the user should have access."
)
_NO_PARENT = (
    "This service account belongs to an OpenID Connect identity, to a user that was left out, or to a root "
    "user other than --source-access-key. Create it with `storectl key create`."
)


@attrs.define
class ImportedIdentities:
    """The result of a conversion. `secrets` holds the variables that the keys of the declaration refer to."""

    declaration: Declaration
    secrets: dict[str, str] = attrs.field(repr=False)
    findings: list[Finding]


def convert_export(
    export: IamExport, *, source_key: str, now_ms: int, entries: FoundEntries | None = None
) -> ImportedIdentities:
    """Converts an export. `source_key` is an access key of MinIO: that of its root if the export lacks it.

    `entries` is None if the target has no LDAP directory.
    """
    conversion = _Conversion(export, now_ms, entries)
    conversion.add_policies()
    conversion.add_groups()
    conversion.add_users()
    is_root = source_key not in export.users and source_key not in export.svcaccts
    conversion.add_service_accounts(source_key if is_root else None)
    ldap = conversion.convert_external_mappings()
    declaration = Declaration(
        policies=conversion.policies,
        groups={**conversion.groups},
        users={**conversion.users},
        ldap=ldap,
    )
    return ImportedIdentities(
        declaration, conversion.secrets, [*dict.fromkeys(conversion.findings)]
    )


class _Conversion:
    def __init__(self, export: IamExport, now_ms: int, entries: FoundEntries | None) -> None:
        self._export = export
        self._now_ms = now_ms
        self._entries = entries
        self._ldap_keys: dict[str, dict[str, DeclaredKey | None]] = {}  # by distinguished name
        self._policy_names: dict[str, str] = {}  # ours by MinIO's
        self._keys: dict[str, dict[str, DeclaredKey | None]] = {}  # by MinIO's name of the user
        self.policies: dict[str, JsonObject] = {}
        self.groups: dict[str, DeclaredGroup] = {}
        self.users: dict[str, DeclaredUser] = {}
        self.secrets: dict[str, str] = {}
        self.findings: list[Finding] = []

    def add_policies(self) -> None:
        """If there is a directory, each policy serves both its people and users. Its holders' losses are reported."""
        of_users = _policies_of_users(self._export)
        of_people = _policies_of_people(self._export) if self._entries else set()
        for name in self._export.policies:
            try:
                self._convert_policy(name, has_users=name in of_users, has_people=name in of_people)
            except ConfigError as error:
                self._leave_out(f"policy {name}", error)

    def _convert_policy(self, name: str, *, has_users: bool, has_people: bool) -> None:
        """Adds one of MinIO's policies, given who holds it. Raises ConfigError."""
        subject = f"policy {name}"
        is_held = has_users or has_people
        is_shared = self._entries is not None
        original = self._export.policies[name]
        translate = partial(
            self._translate, subject, original, is_held=is_held, is_shared=is_shared
        )
        document = translate(for_ldap=is_shared and not has_users)
        if has_users and has_people:
            translate(for_ldap=True)  # only to report what the people lose
        our_name = name
        reads_versions = name == "readonly" and is_held  # unlike ours of that name
        if reads_versions or (name in BUILT_IN and not _is_built_in(name, document)):
            our_name = migrated_policy_name(name)
            if our_name in self._export.policies:
                raise ConfigError(f"the names {name} and {our_name} are both taken")
            self._report(subject, _RENAMED_POLICY, is_loss=False)
        if our_name not in BUILT_IN:
            self.policies[check_name("policy", our_name)] = document
        self._policy_names[name] = our_name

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
                if not is_disabled and any(
                    self.groups[group_name].disabled for group_name in groups
                ):
                    is_disabled = True
                    self._report(f"user {name}", _IN_DISABLED_GROUP, is_loss=False)
                self._add_user(name, policies, groups, is_disabled=is_disabled)
                self._keys[name][name] = key
            except ConfigError as error:
                self._leave_out(f"user {name}", error)

    def add_service_accounts(self, root: str | None) -> None:
        for name, key in self._export.svcaccts.items():
            subject = f"key {name}"
            expires_ms = minio_expiry_ms(key.expiration)
            is_of_provider = not _OF_PROVIDER.isdisjoint(key.claims or ())
            has_parent = key.parent == root or key.parent in self._keys
            if expires_ms is not None and expires_ms <= self._now_ms:
                self._report(
                    subject, "This service account has expired, and is left out.", is_loss=False
                )
            elif dn := ldap_parent(key):
                self._add_ldap_key(name, key, expires_ms, dn)
            elif is_of_provider or not has_parent:
                self._report(subject, _NO_PARENT)
            else:
                try:
                    self._add_service_account(name, key, expires_ms)
                except ConfigError as error:
                    self._leave_out(subject, error)

    def convert_external_mappings(self) -> DeclaredLdap | UnsetType:
        groups = self._ldap_mappings("group", external_groups(self._export))
        users = self._ldap_mappings("user", external_users(self._export))
        if self._entries is None:
            return UNSET
        if groups and self._entries.has_nested_groups:
            self._report("LDAP groups", _NESTED, is_loss=False)
        return DeclaredLdap(
            groups=groups,
            users={
                dn: DeclaredUser(policies=users.get(dn, ()), keys=self._ldap_keys.get(dn, {}))
                for dn in sorted({*users, *self._ldap_keys})
            },
        )

    def _ldap_mappings(
        self, kind: str, mappings: Iterable[tuple[str, ExportedMapping]]
    ) -> dict[str, tuple[str, ...]]:
        """Returns our policies by distinguished name. MinIO may have several spellings of one."""
        names: dict[str, list[str]] = {}
        for name, mapping in mappings:
            if not (dn := as_dn(name)):
                self._report(f"{kind} {name}", _EXTERNAL)
            elif self._is_in_directory(f"{kind} {name}", dn, is_group=kind == "group"):
                names.setdefault(dn, []).extend(mapping.names)
        converted = {}
        for dn, theirs in names.items():
            try:
                existing = [policy for policy in theirs if policy in self._export.policies]
                _require_all("policy", existing, self._policy_names)
                ours = [self._policy_names[policy] for policy in existing]
                converted[dn] = sorted_names(ours, "policies per user or group", MAX_POLICIES)
            except ConfigError as error:
                converted[dn] = (self._add_policy(_DENIED, DENY_EVERYTHING),)
                self._report(
                    f"{kind} {dn}", f"This has only the policy {converted[dn][0]} here: {error}."
                )
        return converted

    def _add_policy(self, name: str, document: JsonObject) -> str:
        """Adds a policy that MinIO lacks, under this name or a similar one. Raises ConfigError."""
        while self.policies.get(name, document) != document:
            name += "_"
        self.policies[check_name("policy", name)] = document
        return name

    def _is_in_directory(self, subject: str, dn: str, *, is_group: bool = False) -> bool:
        """Reports an entry that the target does not find."""
        entries = self._entries
        if entries is not None and dn in (entries.groups if is_group else entries.people):
            return True
        self._report(subject, _NO_DIRECTORY if entries is None else _NOT_IN_DIRECTORY)
        return False

    def _add_ldap_key(self, name: str, key: ExportedKey, expires_ms: int | None, dn: str) -> None:
        if not self._is_in_directory(f"key {name}", dn):
            return
        try:
            declared = self._convert_key(name, key, expires_ms)
        except ConfigError as error:
            self._leave_out(f"key {name}", error)
            return
        self._ldap_keys.setdefault(dn, {})[name] = declared

    def _convert_key(self, name: str, key: ExportedKey, expires_ms: int | None) -> DeclaredKey:
        inherits = inherits_policy(key.session_policy)
        if key.session_policy is None and (key.claims or {}).get("sa-policy") == "embedded-policy":
            raise ConfigError("the export lacks its policy")
        secret = self._secret(name, key.secret_key)
        expires = datetime.fromtimestamp(expires_ms / 1000, UTC) if expires_ms else None
        policy = None
        if not inherits:
            policy = self._translate(
                f"key {name}", key.session_policy, is_held=True, for_ldap=bool(ldap_parent(key))
            )
        declared = DeclaredKey(
            secret=secret, expires=expires, policy=policy, disabled=key.status not in _ENABLED
        )
        if key.name or key.description:
            reason = (
                f"Its name {key.name!r} and its description {key.description!r} are not stored."
            )
            self._report(f"key {name}", reason, is_loss=False)
        return declared

    def _add_service_account(self, name: str, key: ExportedKey, expires_ms: int | None) -> None:
        declared = self._convert_key(name, key, expires_ms)
        _require_same_name(key.parent, [declared.policy])
        if key.parent not in self._keys:
            self._add_user(key.parent, (ROOT_USER_POLICY,), (), is_disabled=False)
            reason = f"The service accounts of the root belong to this user, which has the policy {ROOT_USER_POLICY}."
            self._report(f"user {key.parent}", reason, is_loss=False)
        self._keys[key.parent][name] = declared

    def _add_user(
        self, name: str, policies: tuple[str, ...], groups: tuple[str, ...], *, is_disabled: bool
    ) -> None:
        ours = user_name_for(name)
        if ours != name:
            if ours in self._export.users:
                raise ConfigError(f"the name {ours}, which it would get, is taken")
            held = list(policies)
            for group in groups:
                held += given(self.groups[group].policies, ())
            _require_same_name(name, [self.policies.get(policy) for policy in held])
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
        attached = mapping.names if mapping else ()
        names = [name for name in attached if name in self._export.policies]
        _require_all("policy", names, self._policy_names)
        return sorted_names(
            (self._policy_names[name] for name in names), "policies per user or group", MAX_POLICIES
        )

    def _translate(
        self,
        subject: str,
        original: object,
        *,
        is_held: bool,
        for_ldap: bool,
        is_shared: bool = False,
    ) -> JsonObject:
        """Returns our form of a policy, and reports what it loses. Raises ConfigError."""
        try:
            translated = translate_policy(original, for_ldap=for_ldap, is_shared=is_shared)
        except PolicyError as error:
            raise ConfigError(f"the policy is invalid: {error}") from error
        if len(json.dumps(translated.document)) > MAX_DOCUMENT:
            raise ConfigError(f"the policy has more than {MAX_DOCUMENT} bytes")
        for loss in translated.losses:
            self._report(
                subject,
                loss if is_held else f"{loss} No user or group has this policy.",
                is_loss=is_held and not _is_for_diagnostics(original),
            )
        if is_held:
            for difference in (*translated.differences, *translated.idle):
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


def _policies_of_users(export: IamExport) -> set[str]:
    """Returns the names of the policies that MinIO's own users and groups hold."""
    mappings = [export.user_mappings[user] for user in export.user_mappings.keys() & export.users]
    mappings += [
        export.group_mappings[group] for group in export.group_mappings.keys() & export.groups
    ]
    return {name for mapping in mappings for name in mapping.names}


def _policies_of_people(export: IamExport) -> set[str]:
    """Returns the names of the policies that the people and groups of an LDAP directory hold."""
    external = [*external_users(export), *external_groups(export)]
    return {name for holder, mapping in external if as_dn(holder) for name in mapping.names}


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
        statement.keys() - {"Sid"} == {"Effect", "Action", "Resource"}
        and statement["Effect"] == "Allow"
        and {"*", f"{ARN}*"} & {*statement["Resource"]}
        for statement in statements
    )
    built_in = translate_policy(json.loads(BUILT_IN[name])).document["Statement"]
    return is_plain and _actions_of(statements) == _actions_of(built_in)


def _actions_of(statements: Iterable[JsonObject]) -> set[str]:
    return {action for statement in statements for action in statement["Action"]}


def _is_for_diagnostics(policy: object) -> bool:
    """Such a policy keeps the status and the metrics, and loses only calls that inspect MinIO's own process."""
    match policy:
        case {"Statement": [{"Effect": "Allow", "Action": [*actions], **others}]}:
            return not others.get("Condition") and all(
                action in DIAGNOSTIC_ACTIONS for action in actions
            )
    return False
