"""Parses and evaluates AWS's policy language ("Policies and permissions in IAM", IAM User Guide). Pure.

An explicit Deny wins; an action that no statement allows is denied. A policy of a user says what the user may do, that
of a bucket also who may do it (Principal). One of them suffices in the user's own account; for a bucket of another
account both must allow it. What this program does not know is refused when a document is written, because to ignore a
condition would allow too much, or deny too little.
"""

import functools
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import attrs
import msgspec

from cluster.base.ids import DEFAULT_ACCOUNT
from s3.policies.conditions import (
    NO_FACTS,
    Condition,
    Facts,
    Pattern,
    PolicyError,
    compile_pattern,
    expand,
    parse_conditions,
)

ARN = "arn:aws:s3:::"
_VERSIONS = frozenset({"2012-10-17", "2008-10-17"})  # the older one has no variables
_ACTION = re.compile(r"\*|s3:[A-Za-z0-9*?]+")
_DOCUMENT_FIELDS = frozenset({"Version", "Id", "Statement"})
_STATEMENT_FIELDS = frozenset(
    {"Sid", "Effect", "Action", "NotAction", "Resource", "NotResource", "Condition"}
)
_PRINCIPAL_FIELDS = frozenset({"Principal", "NotPrincipal"})
_USER = re.compile(r"arn:aws:iam::([^:*]*):user/(?:.*/)?([^/*]+)")
_ACCOUNT = re.compile(r"arn:aws:iam::([^:*]*):root|([0-9]{12})")
# Condition keys that s3.policies.facts answers.
KEYS = frozenset({
    "aws:currenttime", "aws:epochtime", "aws:principalaccount", "aws:principalarn", "aws:principalisawsservice",
    "aws:principaltype", "aws:referer", "aws:requestedregion", "aws:resourceaccount", "aws:securetransport",
    "aws:sourceip", "aws:useragent", "aws:userid", "aws:username", "aws:viaawsservice", "s3:authtype",
    "s3:delimiter", "s3:if-match", "s3:if-none-match", "s3:locationconstraint", "s3:max-keys",
    "s3:object-lock-legal-hold", "s3:object-lock-mode", "s3:object-lock-remaining-retention-days",
    "s3:object-lock-retain-until-date", "s3:objectcreationoperation", "s3:prefix", "s3:requestobjecttagkeys",
    "s3:resourceaccount", "s3:signatureage", "s3:signatureversion", "s3:tlsversion", "s3:versionid", "s3:x-amz-acl",
    "s3:x-amz-content-sha256", "s3:x-amz-copy-source", "s3:x-amz-grant-full-control", "s3:x-amz-grant-read",
    "s3:x-amz-grant-read-acp", "s3:x-amz-grant-write", "s3:x-amz-grant-write-acp", "s3:x-amz-metadata-directive",
    "s3:x-amz-object-ownership", "s3:x-amz-server-side-encryption",
    "s3:x-amz-server-side-encryption-aws-kms-key-id", "s3:x-amz-server-side-encryption-customer-algorithm",
    "s3:x-amz-storage-class", "s3:x-amz-website-redirect-location",
})  # fmt: skip
REQUEST_TAG = "s3:requestobjecttag/"  # followed by the key of a tag
EXISTING_TAG = "s3:existingobjecttag/"
RESOURCE_ACCOUNT = frozenset({"aws:resourceaccount", "s3:resourceaccount"})


def _is_known(key: str) -> bool:
    return key in KEYS or key.startswith((REQUEST_TAG, EXISTING_TAG))


def _allow(*actions: str) -> str:
    statement: dict[str, Any] = {"Effect": "Allow", "Action": list(actions), "Resource": ["*"]}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


# Policies that every cluster has. Their names are reserved in cluster.access.records.
BUILT_IN: Mapping[str, str] = {
    "readonly": _allow("s3:Get*", "s3:List*"),
    "readwrite": _allow("s3:*"),
}


class Principals(msgspec.Struct, frozen=True):
    """The callers that a statement of a bucket policy is about."""

    everybody: bool = False
    users: frozenset[tuple[str, str]] = frozenset()  # account and name
    accounts: frozenset[str] = frozenset()
    excluded: bool = False  # NotPrincipal: all others

    def include(self, facts: Facts, *, with_users: bool) -> bool:
        """Whether the caller is among them. `with_users`: an account stands for its users, too."""
        (account,) = facts.get("aws:principalaccount") or ("",)
        (user,) = facts.get("aws:username") or ("",)
        is_named = (account, user) in self.users
        of_account = bool(account) and account in self.accounts and (with_users or not user)
        return (self.everybody or is_named or of_account) is not self.excluded


@attrs.frozen
class Statement:
    """Allows or denies any of these actions on any of these resources."""

    allow: bool
    actions: tuple[Pattern, ...]
    resources: tuple[Pattern, ...]
    not_action: bool = False  # it is about all other actions
    not_resource: bool = False
    conditions: tuple[Condition, ...] = ()
    principals: Principals | None = None  # None: a policy of the caller's own
    bucket: str = ""  # whose policy it is: it says nothing about other buckets, also by NotResource
    needs_facts: bool = attrs.field(init=False, repr=False, eq=False)
    asks_tags: bool = attrs.field(init=False, repr=False, eq=False)  # that an object has

    @needs_facts.default
    def _find_need(self) -> bool:
        return bool(self.conditions) or any("${" in p.text for p in self.resources)

    @asks_tags.default
    def _find_question(self) -> bool:
        return any(c.key.startswith(EXISTING_TAG) for c in self.conditions)

    def names(self, action: str) -> bool:
        """Whether the statement is about this action."""
        for pattern in self.actions:  # in each request of a user: any() would cost twice as much
            if pattern.regex.fullmatch(action):
                return not self.not_action
        return self.not_action

    @property
    def everywhere(self) -> bool:
        """Whether the statement is about all resources."""
        return not self.not_resource and any(p.text in {"*", f"{ARN}*"} for p in self.resources)

    def applies(self, facts: Facts, *, is_foreign: bool = False) -> bool:
        """Whether the statement is about such a request. `is_foreign`: to a bucket of another account.

        What a bucket allows its own account it leaves to that to allow its users. Those of another account need a
        policy of their own anyway. What a bucket denies an account it denies all its users.
        """
        if self.principals is not None:
            with_users = is_foreign or not self.allow
            if not self.principals.include(facts, with_users=with_users):
                return False
        return all(condition.holds(facts) for condition in self.conditions)

    def covers(
        self, action: str, resource: str, facts: Facts = NO_FACTS, *, is_foreign: bool = False
    ) -> bool:
        """Whether the statement is about this action on this resource."""
        return self.names(action) and self.is_about(resource, facts, is_foreign=is_foreign)

    def is_about(self, resource: str, facts: Facts = NO_FACTS, *, is_foreign: bool = False) -> bool:
        """Whether the statement is about this resource, where it is about the action."""
        if self.bucket and bucket_in(resource) != self.bucket:
            return False
        for pattern in self.resources:
            if _matches(pattern, resource, facts):
                return not self.not_resource and self.applies(facts, is_foreign=is_foreign)
        return self.not_resource and self.applies(facts, is_foreign=is_foreign)


def _matches(pattern: Pattern, resource: str, facts: Facts) -> bool:
    if "${" not in pattern.text:
        return pattern.regex.fullmatch(resource) is not None
    text = expand(pattern.text, facts)
    return text is not None and compile_pattern(text).matches(resource)


class _FactsOfResource(msgspec.Struct, frozen=True):
    """The facts of a request to a bucket of another account, or to an object whose tags are asked for."""

    facts: Facts
    owner: str | None  # the other account
    tags: Mapping[str, str]

    def get(self, key: str) -> Sequence[str] | None:
        """See Facts."""
        if key.startswith(EXISTING_TAG):
            name = key.removeprefix(EXISTING_TAG)
            return (
                tuple(value for tag, value in self.tags.items() if tag.lower() == name)[:1] or None
            )
        is_owner = self.owner is not None and key in RESOURCE_ACCOUNT
        return (self.owner or "",) if is_owner else self.facts.get(key)


class Statements(tuple[Statement, ...]):
    """Statements with what each request asks of them, which is found once for all requests."""

    def __init__(self, statements: Iterable[Statement] = ()) -> None:
        del statements  # the tuple has them
        self.needs_facts = any(s.needs_facts for s in self)
        self.ask_tags = any(s.asks_tags for s in self)
        self._by_action: dict[str, tuple[Statement, ...]] = {}

    def about(self, action: str) -> tuple[Statement, ...]:
        """Returns the statements that are about an action."""
        found = self._by_action.get(action)
        if found is None:
            found = self._by_action[action] = tuple(s for s in self if s.names(action))
        return found


def _statements(given: Iterable[Statement]) -> Statements:
    return given if isinstance(given, Statements) else Statements(given)


@attrs.frozen
class Grants:
    """The permissions of an identity, and those that buckets give it."""

    statements: Statements = attrs.field(factory=Statements, converter=_statements)
    everything: bool = False  # except for what a statement denies
    facts: Facts = attrs.field(default=NO_FACTS, eq=False, repr=False)
    foreign: Mapping[str, str] = {}  # buckets of other accounts, with these
    tags: Mapping[str, Mapping[str, str]] | None = None  # of objects, by ARN; None: not read

    def knowing(self, facts: Facts) -> "Grants":
        """Returns these permissions for a request with these facts."""
        return Grants(self.statements, self.everything, facts, self.foreign, self.tags)

    def may(self, action: str, resource: str) -> bool:
        """Whether the action is allowed on the resource, an ARN."""
        by_own, by_bucket = self.everything, False
        facts, is_foreign = self._facts_of(resource)
        for statement in self.statements.about(action):
            if statement.is_about(resource, facts, is_foreign=is_foreign):
                if not statement.allow:
                    return False
                if statement.bucket:
                    by_bucket = True
                else:
                    by_own = True
        return (by_own and by_bucket) if is_foreign else (by_own or by_bucket)

    def denies(self, action: str, resource: str) -> bool:
        """Whether the action is denied explicitly."""
        facts, _ = self._facts_of(resource)
        about = self.statements.about(action)
        return any(not s.allow and s.is_about(resource, facts) for s in about)

    def _facts_of(self, resource: str) -> tuple[Facts, bool]:
        """Returns the facts of a request to a resource, and whether that belongs to another account."""
        if not (self.foreign or self.tags):
            return self.facts, False
        owner = self.foreign.get(bucket_in(resource)) if self.foreign else None
        tags = self.tags.get(resource) if self.tags else None
        if owner is None and not tags:
            return self.facts, False
        return _FactsOfResource(self.facts, owner, tags or {}), owner is not None

    def may_somewhere(self, action: str) -> bool:
        """Whether the action may be allowed on some resource: the statements alone do not exclude it."""
        about = [s for s in self.statements.about(action) if s.applies(self.facts)]
        denied = any(not s.allow and s.everywhere for s in about)
        return not denied and (self.everything or any(s.allow for s in about))


EVERYTHING = Grants(everything=True)
NO_GRANTS = Grants()  # a bucket may still allow something
DENIED = Grants((Statement(False, (compile_pattern("*"),), (compile_pattern("*"),)),))


@functools.lru_cache(maxsize=256)
def grants_of(documents: tuple[str, ...]) -> Grants:
    """Combines policies. If one cannot be parsed everything is denied, because it may have denied anything."""
    try:
        return Grants(tuple(s for document in documents for s in parse_policy(document)))
    except PolicyError:
        return DENIED


def bucket_arn(bucket: str) -> str:
    """Names a bucket as a resource."""
    return ARN + bucket


def bucket_in(resource: str) -> str:
    """Returns the name of the bucket in a resource."""
    return resource.removeprefix(ARN).partition("/")[0]


def object_arn(bucket: str, key: bytes) -> str:
    """Names an object as a resource."""
    return f"{ARN}{bucket}/{key.decode()}"


_FIXED = frozenset(
    {"aws:sourceip", "aws:principalarn", "aws:principalaccount", "aws:userid", "aws:username"}
)


def is_public(statements: Iterable[Statement]) -> bool:
    """Whether the policy of a bucket allows something to everybody ("The meaning of public", S3 User Guide)."""
    return any(
        s.allow
        and s.principals is not None
        and (s.principals.everybody or s.principals.excluded)
        and not any(c.key in _FIXED and not c.is_negated and not c.if_exists for c in s.conditions)
        for s in statements
    )


@functools.lru_cache(maxsize=256)
def parse_policy(text: str, *, of_bucket: str = "") -> tuple[Statement, ...]:
    """Parses the statements of a document. Raises PolicyError.

    That of a bucket says who may do what, and is only about the bucket and its objects.
    """
    try:
        document = json.loads(text, object_pairs_hook=_no_doubles)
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
    return tuple(_statement(s, f"statement {n}", of_bucket) for n, s in enumerate(statements, 1))


def _no_doubles(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) != len(pairs):
        raise ValueError("a name is given twice in one object")
    return fields


def _fields(value: Any, where: str, known: frozenset[str]) -> Mapping[str, Any]:
    if not isinstance(value, dict):
        raise PolicyError(f"{where} must be a JSON object")
    strange = sorted(set(value) - known)
    if strange:
        raise PolicyError(f"{where}: {', '.join(strange)} is not supported")
    return value


def _statement(value: Any, where: str, bucket: str) -> Statement:
    fields = _fields(
        value, where, _STATEMENT_FIELDS | (_PRINCIPAL_FIELDS if bucket else frozenset())
    )
    if not isinstance(fields.get("Sid", ""), str):
        raise PolicyError(f"{where}: Sid must be text")
    if fields.get("Effect") not in ("Allow", "Deny"):
        raise PolicyError(f'{where}: Effect must be "Allow" or "Deny"')
    actions, not_action = _texts(fields, "Action", where)
    resources, not_resource = _texts(fields, "Resource", where)
    for action in actions:
        if not _ACTION.fullmatch(action):
            raise PolicyError(f'{where}: Action {action!r} must be "*" or "s3:Name"')
    for resource in resources:
        if resource != "*" and not (resource.startswith(ARN) and len(resource) > len(ARN)):
            raise PolicyError(f'{where}: Resource {resource!r} must be "*" or begin with {ARN}')
        if bucket and bucket_in(resource) != bucket:
            raise PolicyError(f"{where}: Resource {resource!r} is not in bucket {bucket}")
    return Statement(
        allow=fields["Effect"] == "Allow",
        actions=tuple(compile_pattern(action, re.IGNORECASE) for action in actions),
        resources=tuple(compile_pattern(resource) for resource in resources),
        not_action=not_action,
        not_resource=not_resource,
        conditions=parse_conditions(fields.get("Condition", {}), where, _is_known),
        principals=_principals(fields, where) if bucket else None,
        bucket=bucket,
    )


def _texts(fields: Mapping[str, Any], name: str, where: str) -> tuple[Sequence[str], bool]:
    """Finds the texts of a field, or those of its negation (True)."""
    negated = f"Not{name}"
    if (name in fields) and (negated in fields):
        raise PolicyError(f"{where}: {name} and {negated} exclude each other")
    found = negated if negated in fields else name
    return _list(fields.get(found), f"{where}: {found}"), found == negated


def _list(value: Any, where: str) -> Sequence[str]:
    texts = [value] if isinstance(value, str) else value
    if not isinstance(texts, list) or not texts or not all(isinstance(t, str) for t in texts):
        raise PolicyError(f"{where} must be text, or a list of texts")
    return texts


def _principals(fields: Mapping[str, Any], where: str) -> Principals:
    names = [name for name in ("Principal", "NotPrincipal") if name in fields]
    if len(names) != 1:
        raise PolicyError(f"{where}: there must be a Principal, or a NotPrincipal")
    value, excluded = fields[names[0]], names[0] == "NotPrincipal"
    if value == "*":
        return Principals(everybody=True, excluded=excluded)
    if not isinstance(value, dict) or not value or not set(value) <= {"AWS", "CanonicalUser"}:
        raise PolicyError(f'{where}: {names[0]} must be "*" or {{"AWS": …}}')
    users, accounts, everybody = set[tuple[str, str]](), set[str](), False
    for text in _list(value["AWS"], f"{where}: {names[0]}") if "AWS" in value else ():
        user, account = _USER.fullmatch(text), _ACCOUNT.fullmatch(text)
        if user is not None:
            users.add((_account_named(user[1]), user[2]))
        elif text == "*":
            everybody = True
        elif account is not None:
            accounts.add(_account_named(account[1] or ""))
        else:
            raise PolicyError(f"{where}: {names[0]} {text!r} is no user and no account")
    if "CanonicalUser" in value:
        accounts |= set(_list(value["CanonicalUser"], f"{where}: {names[0]}"))
    return Principals(everybody, frozenset(users), frozenset(accounts), excluded)


def _account_named(text: str) -> str:
    """Returns the account that an ARN names. A number, as AWS gives accounts, stands for the one of every cluster."""
    return DEFAULT_ACCOUNT if not text or text.isdecimal() else text


def named_accounts(statements: Iterable[Statement]) -> Sequence[str]:
    """Lists the accounts that the policy of a bucket names."""
    named = [s.principals for s in statements if s.principals is not None]
    return sorted({a for p in named for a in (*p.accounts, *(account for account, _ in p.users))})


def without_effect(statements: Sequence[Statement], actions: Iterable[str]) -> Sequence[str]:
    """Lists the action patterns that match none of `actions`: typing errors, or actions that are not supported yet."""
    patterns = {pattern.text: pattern for s in statements for pattern in s.actions}
    known = list(actions)
    return [text for text, p in sorted(patterns.items()) if not any(map(p.matches, known))]
