"""Parses AWS's policy language, and matches its statements ("Policies and permissions in IAM", IAM User Guide).

s3.policies.decision combines the statements into a decision. A document with an unsupported element is refused when it
is written, because ignoring a condition would allow too much or deny too little.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import compress
from typing import Any

import attrs
from msgspec.structs import replace

from cluster.base.cache import MIB, memoize
from cluster.base.distinguished_names import is_lookalike, normalize_dn
from cluster.base.errors import ConfigError
from cluster.base.strict_json import refuse_duplicates
from s3.encryption.kms import kms_key_name
from s3.policies.conditions import Condition, PolicyError, all_hold, parse_condition
from s3.policies.patterns import NO_FACTS, Facts, Pattern, compile_pattern
from s3.policies.principals import (
    ACCOUNT_ID,
    IAM_ARN,
    PrincipalName,
    Principals,
    facts_for_conditions,
    normalize_condition_value,
    normalize_role_resource,
    parse_principals,
)

# The ids that the principals of a bucket policy had when it was written.
type PrincipalIds = tuple[tuple[PrincipalName, str], ...]

# The limit for the cost of a bucket policy's patterns and conditions, in the unit of Pattern.cost. Tenants write these
# policies, and any anonymous request causes them to be evaluated.
MAX_COST = 4096
ARN = "arn:aws:s3:::"
_ALL_RESOURCES = frozenset({"*", f"{ARN}*"})
_VERSIONS = frozenset({"2012-10-17", "2008-10-17"})  # the older one has no variables
ADMIN_SERVICE = "admin:"  # the prefix of the actions of admin operations
_STS_SERVICE = "sts:"
# The one admin action that concerns buckets and objects. Reading a snapshot needs it on top of the S3 permission.
READ_SNAPSHOT = "admin:ReadSnapshot"
_NAMED_SERVICES = (ADMIN_SERVICE, _STS_SERVICE)
CLAIM = "jwt:"  # followed by the name of a claim of a web identity
_DN_KEYS = frozenset({"ldap:groups", "ldap:user"})
_ACTION = re.compile(r"\*|(s3|admin|sts):[A-Za-z0-9*?]+")
_DOCUMENT_FIELDS = frozenset({"Version", "Id", "Statement"})
_STATEMENT_FIELDS = frozenset(
    {"Sid", "Effect", "Action", "NotAction", "Resource", "NotResource", "Condition"}
)
_PRINCIPAL_FIELDS = frozenset({"Principal", "NotPrincipal"})
# The condition keys for which s3.authorization.facts provides values.
CONDITION_KEYS = frozenset(
    {
        "aws:currenttime",
        "aws:epochtime",
        "aws:principalaccount",
        "aws:principalarn",
        "aws:principalisawsservice",
        "aws:principaltype",
        "aws:referer",
        "aws:requestedregion",
        "aws:resourceaccount",
        "aws:securetransport",
        "aws:sourceip",
        "aws:useragent",
        "aws:userid",
        "aws:username",
        "aws:viaawsservice",
        "s3:authtype",
        "s3:delimiter",
        "s3:if-match",
        "s3:if-none-match",
        "s3:locationconstraint",
        "s3:max-keys",
        "s3:object-lock-legal-hold",
        "s3:object-lock-mode",
        "s3:object-lock-remaining-retention-days",
        "s3:object-lock-retain-until-date",
        "s3:objectcreationoperation",
        "s3:prefix",
        "s3:requestobjecttagkeys",
        "s3:resourceaccount",
        "s3:signatureage",
        "s3:signatureversion",
        "s3:tlsversion",
        "s3:versionid",
        "s3:x-amz-acl",
        "s3:x-amz-content-sha256",
        "s3:x-amz-copy-source",
        "s3:x-amz-grant-full-control",
        "s3:x-amz-grant-read",
        "s3:x-amz-grant-read-acp",
        "s3:x-amz-grant-write",
        "s3:x-amz-grant-write-acp",
        "s3:x-amz-metadata-directive",
        "s3:x-amz-object-ownership",
        "s3:x-amz-server-side-encryption",
        "s3:x-amz-server-side-encryption-aws-kms-key-id",
        "s3:x-amz-server-side-encryption-customer-algorithm",
        "s3:x-amz-storage-class",
        "s3:x-amz-website-redirect-location",
    }
)
# Those of a person of the LDAP directory, as in MinIO.
LDAP_KEYS = frozenset({"ldap:groups", "ldap:user", "ldap:username"})
REQUEST_TAG = "s3:requestobjecttag/"  # followed by the key of a tag
EXISTING_TAG = "s3:existingobjecttag/"


def allow_everywhere(*actions: str) -> str:
    """Returns a policy document that allows these actions on all resources."""
    statement: dict[str, Any] = {"Effect": "Allow", "Action": list(actions), "Resource": ["*"]}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


# Policies that every cluster has. Their names are reserved in cluster.access.records. They grant no more than MinIO's
# policies of the same names, so `readonly` does not allow listings.
BUILT_IN: Mapping[str, str] = {
    "consoleAdmin": allow_everywhere("admin:*", "s3:*"),
    "readonly": allow_everywhere("s3:GetBucketLocation", "s3:GetObject"),
    "readwrite": allow_everywhere("s3:*"),
    "writeonly": allow_everywhere("s3:PutObject"),
}


@attrs.frozen
class Statement:
    """A statement of a policy, which allows or denies each of its actions on each of its resources."""

    allow: bool
    actions: tuple[Pattern, ...]
    resources: tuple[Pattern, ...]
    not_action: bool = False  # NotAction: the statement covers all other actions
    not_resource: bool = False
    conditions: tuple[Condition, ...] = ()
    principals: Principals | None = None  # None in an identity policy
    bucket: str = ""  # A bucket policy applies only to this bucket, even with NotResource.
    ids: Mapping[PrincipalName, str] = attrs.field(factory=dict, eq=False)  # see PrincipalIds
    own_account_only: bool = False  # applies only to callers in the bucket's account
    empty_operators: tuple[str, ...] = attrs.field(default=(), eq=False)  # only for validation
    # Where it stands, for operators: such as 'statement 2 ("Sid")', and "policy NAME".
    place: str = attrs.field(default="a statement", eq=False)
    policy: str = attrs.field(default="a policy", eq=False)

    @property
    def origin(self) -> str:
        """The statement and its policy, in words."""
        return f"{self.place} of {self.policy}"

    def without_conditions(self) -> Statement:
        """Returns the statement as it would be without its Condition."""
        return attrs.evolve(self, conditions=())

    def names(self, action: str) -> bool:
        """Returns whether the statement covers this action.

        An action of "admin:" or "sts:" is allowed only by a pattern that begins so, and never by "*" or by NotAction.
        """
        if self.allow and action.startswith(_NAMED_SERVICES):
            named = (
                pattern for pattern in self.actions if pattern.text.startswith(_NAMED_SERVICES)
            )
            return not self.not_action and any(pattern.matches(action) for pattern in named)
        return any(pattern.matches(action) for pattern in self.actions) is not self.not_action

    @property
    def everywhere(self) -> bool:
        """Whether the statement covers all resources."""
        if self.not_resource:
            return False
        return any(pattern.text in _ALL_RESOURCES for pattern in self.resources)

    def applies(self, facts: Facts, *, is_foreign: bool = False) -> bool:
        """Returns whether the statement's principals and conditions match a request.

        `is_foreign` means that the caller is not in the bucket's account. An Allow for the bucket's own account does
        not extend to that account's users, whose own policies decide. An Allow for another account does, because its
        users need an identity policy in any case. A Deny for an account always covers all of its users.
        """
        if self.own_account_only and (is_foreign or not facts.get(ACCOUNT_ID)):
            return False
        if self.principals is not None:
            with_users = is_foreign or not self.allow
            if not self.principals.include(facts, with_users=with_users):
                return False
        if not self.conditions:
            return True
        if self.ids:
            facts = facts_for_conditions(facts, self.ids)
        return all_hold(self.conditions, facts, allow=self.allow)

    def is_about(self, resource: str, facts: Facts = NO_FACTS, *, is_foreign: bool = False) -> bool:
        """Returns whether the statement covers this resource and request. The caller checks the action."""
        if self.bucket and bucket_in(resource) != self.bucket:
            return False
        for pattern in self.resources:
            if pattern.matches(resource, facts):
                return not self.not_resource and self.applies(facts, is_foreign=is_foreign)
        return self.not_resource and self.applies(facts, is_foreign=is_foreign)


class Statements(tuple[Statement, ...]):
    """A tuple of statements with a lazily built index by action."""

    def __init__(self, statements: Iterable[Statement] = ()) -> None:
        del statements  # already stored by tuple.__new__
        self._by_action: dict[str, tuple[Statement, ...]] = {}

    @cached_property
    def cost(self) -> int:
        """An upper estimate of the time of one evaluation, in the unit of Pattern.cost."""
        return _cost_of(self, with_lists=True)

    def denials(self) -> Statements:
        """Returns the statements whose effect is Deny."""
        return Statements(statement for statement in self if not statement.allow)

    def about(self, action: str) -> tuple[Statement, ...]:
        """Returns the statements that cover an action."""
        covering = self._by_action.get(action)
        if covering is None:
            covering = tuple(statement for statement in self if statement.names(action))
            self._by_action[action] = covering
        return covering


def _statements(given: Iterable[Statement]) -> Statements:
    return given if isinstance(given, Statements) else Statements(given)


@attrs.frozen
class Grants:
    """The permissions that an identity has through its own policies."""

    statements: Statements = attrs.field(factory=Statements, converter=_statements)
    everything: bool = False  # within its own account, except for what a statement denies
    # The policies of the access key and of the session. Each must allow a request, whatever else allows it.
    limits: tuple[Statements, ...] = ()

    def all_denials(self) -> list[Statement]:
        """Returns the statements whose effect is Deny, including those of the limits."""
        return [denial for policy in (self.statements, *self.limits) for denial in policy.denials()]


EVERYTHING = Grants(everything=True)
NO_GRANTS = Grants()  # a bucket may still allow something
_ANYTHING = (compile_pattern("*"),)
DENIED = Grants(
    [
        Statement(
            allow=False,
            actions=_ANYTHING,
            resources=_ANYTHING,
            place="the absence",
            policy="a readable policy or a group that the caller should have",
        )
    ]
)


@memoize(16 * MIB)
def grants_of(
    documents: tuple[str, ...], denying: tuple[str, ...] = (), names: tuple[str, ...] = ()
) -> Grants:
    """Combines identity policies, and the Deny statements of those in `denying`.

    If one cannot be parsed, everything is denied, since it might contain any Deny. `names` describes each of the
    documents, and then each of `denying`, for explanations.
    """
    statements = []
    try:
        for number, document in enumerate((*documents, *denying)):
            name = names[number] if names else "a policy"
            statements += [
                attrs.evolve(statement, policy=name)
                for statement in parse_policy(document)
                if number < len(documents) or not statement.allow
            ]
    except PolicyError:
        return DENIED
    return Grants(statements)


def limit_grants(grants: Grants, documents: Sequence[str]) -> Grants:
    """Narrows grants to what each of these policies allows ("Session policies", IAM User Guide)."""
    names = ("the policy of the access key or the session",)
    limits = tuple(grants_of((document,), (), names).statements for document in documents)
    return attrs.evolve(grants, limits=grants.limits + limits) if limits else grants


def bucket_arn(bucket: str) -> str:
    """Returns the ARN of a bucket."""
    return ARN + bucket


def bucket_in(resource: str) -> str:
    """Returns the name of the bucket in an ARN."""
    return resource.removeprefix(ARN).partition("/")[0]


def object_arn(bucket: str, key: bytes) -> str:
    """Returns the ARN of an object."""
    return f"{ARN}{bucket}/{key.decode()}"


@memoize(32 * MIB)
def parse_policy(
    text: str, *, of_bucket: str = "", ids: PrincipalIds = ()
) -> tuple[Statement, ...]:
    """Parses the statements of a policy document. Raises PolicyError.

    With `of_bucket`, the document is that bucket's policy. It must then name principals, may only cover the bucket and
    its objects, and may cost at most MAX_COST.
    """
    known = _STATEMENT_FIELDS | (_PRINCIPAL_FIELDS if of_bucket else frozenset())
    bound = dict(ids)
    parsed = tuple(
        _statement(fields, where, of_bucket, bound)
        for where, fields in read_statements(text, known)
    )
    if of_bucket:
        check_cost(parsed)
    return parsed


def read_statements(text: str, known: frozenset[str]) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yields the place and the fields of each statement, of which only Sid and Effect are checked. Raises PolicyError.

    `known` are the names of the fields that a statement may have.
    """
    try:
        document = json.loads(text, object_pairs_hook=refuse_duplicates)
    except (ValueError, RecursionError) as error:
        raise PolicyError(f"not JSON: {error}") from error
    fields = _fields(document, "the policy", _DOCUMENT_FIELDS)
    if str(fields.get("Version", "2008-10-17")) not in _VERSIONS:
        raise PolicyError('Version must be "2012-10-17"')
    if fields.get("Version") != "2012-10-17" and "${" in text:
        raise PolicyError('variables need Version "2012-10-17"')
    statements = fields.get("Statement")
    if isinstance(statements, dict):
        statements = [statements]
    if not isinstance(statements, list) or not statements:
        raise PolicyError("Statement must be a list of statements")
    for number, statement in enumerate(statements, 1):
        where = f"statement {number}"
        fields = _fields(statement, where, known)
        if not isinstance(fields.get("Sid", ""), str):
            raise PolicyError(f"{where}: Sid must be text")
        if fields.get("Effect") not in ("Allow", "Deny"):
            raise PolicyError(f'{where}: Effect must be "Allow" or "Deny"')
        yield where, fields


def names_roles(statements: Sequence[Statement]) -> bool:
    """Returns whether a policy has a role among its resources."""
    return any(
        pattern.text.startswith(IAM_ARN)
        for statement in statements
        for pattern in statement.resources
    )


def limits_snapshots(statements: Sequence[Statement]) -> bool:
    """Returns whether a policy names READ_SNAPSHOT for only some resources."""
    return any(
        pattern.text.lower() == READ_SNAPSHOT.lower()
        for statement in statements
        if not (statement.everywhere or statement.not_action)
        for pattern in statement.actions
    )


def uses_ldap_keys(statements: Sequence[Statement]) -> bool:
    """Returns whether a policy has a condition on a person of the directory."""
    return any(
        condition.key in LDAP_KEYS for statement in statements for condition in statement.conditions
    )


def _cost_of(statements: Sequence[Statement], *, with_lists: bool) -> int:
    cost = 0
    for statement in statements:
        cost += sum(pattern.cost for pattern in (*statement.actions, *statement.resources))
        for condition in statement.conditions:
            weight = _weight_of(condition.key) if with_lists else 1
            cost += condition.cost_for_list(weight)
    return cost


def check_cost(statements: Sequence[Statement], *, with_lists: bool = False) -> None:
    """Raises PolicyError if a policy that a tenant has written costs more than MAX_COST.

    `with_lists` takes into account that a key may have many values.
    """
    cost = _cost_of(statements, with_lists=with_lists)
    if cost > MAX_COST:
        raise PolicyError(
            f"the policy is too expensive to evaluate (cost {cost}, limit {MAX_COST}): use fewer variables, "
            "fewer wildcards for groups and claims, and less text and fewer question marks between two stars"
        )


def _weight_of(key: str) -> int:
    """Returns how many times as long the values of a condition key take to match as one long text.

    A person has up to 1,000 groups and an object 10 tags. Claims are bounded by the size of a session token.
    """
    if key.startswith(CLAIM):
        return 1 if key in {f"{CLAIM}sub", f"{CLAIM}iss"} else 16
    return {"ldap:groups": 64, "s3:requestobjecttagkeys": 4}.get(key, 1)


def _fields(value: Any, where: str, known: frozenset[str]) -> Mapping[str, Any]:
    if not isinstance(value, dict):
        raise PolicyError(f"{where} must be a JSON object")
    unknown = sorted(set(value) - known)
    if unknown:
        raise PolicyError(f"{where}: {', '.join(unknown)} is not supported")
    return value


def _statement(
    fields: Mapping[str, Any], where: str, bucket: str, ids: Mapping[PrincipalName, str]
) -> Statement:
    actions, not_action = _texts(fields, "Action", where)
    _check_actions(actions, where, is_of_bucket=bool(bucket))
    # The actions of admin: and sts: concern no bucket.
    is_global = [not not_action and action.startswith(_NAMED_SERVICES) for action in actions]
    if all(is_global) and "NotResource" not in fields:
        fields = {"Resource": "*", **fields}  # MinIO's policies leave it out
    resources, not_resource = _texts(fields, "Resource", where)
    covers_everything = not not_resource and not _ALL_RESOURCES.isdisjoint(resources)
    needs_everything = any(
        action.lower() != READ_SNAPSHOT.lower() for action in compress(actions, is_global)
    )
    if needs_everything and not covers_everything and not _is_about_roles(actions, resources):
        raise PolicyError(
            f'{where}: admin: and sts: actions need the Resource "*", or roles for sts:'
        )
    return Statement(
        allow=fields["Effect"] == "Allow",
        actions=tuple(compile_pattern(action, ignore_case=True) for action in actions),
        resources=tuple(_resource(resource, where, bucket) for resource in resources),
        not_action=not_action,
        not_resource=not_resource,
        conditions=parse_conditions(fields.get("Condition", {}), where, is_condition_key),
        principals=_principals(fields, where, ids) if bucket else None,
        bucket=bucket,
        ids=ids,
        empty_operators=list_empty_operators(fields),
        place=f'{where} ("{fields["Sid"]}")' if fields.get("Sid") else where,
        policy=f"the policy of bucket {bucket}" if bucket else "a policy",
    )


def _check_actions(actions: Sequence[str], where: str, *, is_of_bucket: bool) -> None:
    for action in actions:
        is_available = not is_of_bucket or action.startswith(("*", "s3:"))
        if not (is_available and _ACTION.fullmatch(action)):
            others = "" if is_of_bucket else ', "admin:Name", "sts:Name"'
            raise PolicyError(f'{where}: Action {action!r} must be "*"{others} or "s3:Name"')


def _is_about_roles(actions: Sequence[str], resources: Sequence[str]) -> bool:
    """Returns whether a statement names a role, and has no admin action, to which a role could not apply."""
    has_role = any(resource.startswith(IAM_ARN) for resource in resources)
    return has_role and not any(action.startswith(ADMIN_SERVICE) for action in actions)


def _resource(text: str, where: str, bucket: str) -> Pattern:
    if text.startswith(IAM_ARN) and not bucket:
        if (role := normalize_role_resource(text)) is None:
            raise PolicyError(
                f"{where}: Resource {text!r} must be {IAM_ARN}ACCOUNT:role/NAME. Paths have no effect, so they "
                "cannot be used with wildcards"
            )
        return compile_pattern(role)
    if text != "*" and not (text.startswith(ARN) and len(text) > len(ARN)):
        raise PolicyError(f'{where}: Resource {text!r} must be "*" or begin with {ARN}')
    if bucket and bucket_in(text) != bucket:
        raise PolicyError(f"{where}: Resource {text!r} is not in bucket {bucket}")
    return compile_pattern(text)


def _texts(fields: Mapping[str, Any], name: str, where: str) -> tuple[Sequence[str], bool]:
    """Returns the strings in a field such as Action or NotAction, and whether the negated field was used."""
    negated = f"Not{name}"
    if (name in fields) and (negated in fields):
        raise PolicyError(f"{where}: {name} and {negated} exclude each other")
    used = negated if negated in fields else name
    return policy_texts(fields.get(used), f"{where}: {used}"), used == negated


def policy_texts(value: Any, where: str) -> Sequence[str]:
    """Returns the values of a field that is a text or a list of texts. Raises PolicyError."""
    texts = [value] if isinstance(value, str) else value
    if not isinstance(texts, list) or not texts or not all(isinstance(text, str) for text in texts):
        raise PolicyError(f"{where} must be text, or a list of texts")
    return texts


def parse_conditions(
    value: Any, where: str, is_key: Callable[[str], bool]
) -> tuple[Condition, ...]:
    """Parses a Condition. `is_key` says whether a key in lower case is supported. Raises PolicyError."""
    if not isinstance(value, dict):
        raise PolicyError(f"{where}: Condition must be a JSON object")
    conditions = []
    for operator, comparisons in value.items():
        if not isinstance(comparisons, dict):
            raise PolicyError(f"{where}: Condition {operator} must be a JSON object")
        for key in comparisons:
            if not is_key(key.lower()):
                raise PolicyError(f"{where}: condition key {key} is not supported")
        try:
            conditions += [_condition(operator, key, given) for key, given in comparisons.items()]
        except PolicyError as error:
            raise PolicyError(f"{where}: {error}") from None
    return tuple(conditions)


def list_empty_operators(fields: Mapping[str, Any]) -> tuple[str, ...]:
    """Returns the operators without a condition key in a statement whose Condition `parse_conditions` has accepted."""
    operators = fields.get("Condition", {})
    return tuple(operator for operator, comparisons in operators.items() if not comparisons)


def is_condition_key(key: str) -> bool:
    """Returns whether identity policies and bucket policies support a key, which is in lower case."""
    return (
        key in CONDITION_KEYS
        or key in LDAP_KEYS
        or key.startswith((REQUEST_TAG, EXISTING_TAG, CLAIM))
    )


def _condition(operator: str, name: str, given: Any) -> Condition:
    key = name.lower()
    texts = []
    values = given if isinstance(given, list) else [given]
    for value in values:
        if not isinstance(value, str | int | float):
            raise PolicyError(f"{operator} cannot compare {name} with a list, an object or null")
        text = str(value).lower() if isinstance(value, bool) else str(value)
        texts.append(text)
    condition = parse_condition(operator, key, [_normalize(key, text) for text in texts])
    if key in _DN_KEYS:
        return replace(condition, lookalikes=tuple(filter(is_lookalike, texts)))
    return condition


def _normalize(key: str, text: str) -> str:
    """Normalizes a condition's value to the form in which the request's facts are given."""
    if key == "s3:x-amz-copy-source":
        return text.lstrip("/")
    if key == "s3:x-amz-server-side-encryption-aws-kms-key-id" and text:
        name = kms_key_name(text)
        return "*" if name.startswith("arn:") and name.endswith("*") else name
    if key in _DN_KEYS:
        with suppress(ConfigError):  # a pattern need not be a whole name
            return normalize_dn(text)
        return text.lower()
    if key == "s3:if-match":
        return text.strip('"')
    if key.startswith("s3:x-amz-grant-"):
        return ", ".join(sorted(grantee.strip().replace('"', "") for grantee in text.split(",")))
    return normalize_condition_value(key, text)


def _principals(
    fields: Mapping[str, Any], where: str, ids: Mapping[PrincipalName, str]
) -> Principals:
    excluded = "NotPrincipal" in fields
    if excluded == ("Principal" in fields):
        raise PolicyError(f"{where}: there must be either a Principal or a NotPrincipal")
    if excluded and fields["Effect"] == "Allow":
        raise PolicyError(f'{where}: NotPrincipal can only be used with Effect "Deny"')
    name = "NotPrincipal" if excluded else "Principal"
    try:
        return parse_principals(fields[name], ids, excluded=excluded)
    except PolicyError as error:
        raise PolicyError(f"{where}: {name} {error}") from None


def without_effect(statements: Sequence[Statement], actions: Iterable[str]) -> Sequence[str]:
    """Lists the action patterns that match none of `actions`: typing errors, or actions of features that are absent."""
    patterns = {pattern.text: pattern for statement in statements for pattern in statement.actions}
    known = list(actions)
    return [
        text for text, pattern in sorted(patterns.items()) if not any(map(pattern.matches, known))
    ]
