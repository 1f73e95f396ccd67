"""Finds the restrictions in a policy that can have no effect.

A restriction is a part of a policy that withholds access when it matches: the actions, resources and positive
conditions of a Deny, and the NotAction, NotResource and negated conditions of an Allow. A part that only fails to grant
is not a defect. It is safe, its author notices it, and the policies of many applications have such parts.
"""

import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from cluster.base.distinguished_names import normalize_dn
from s3.authorization.admin_actions import ASSUME_ACTIONS, ASSUME_ROLE, ASSUME_WITH_WEB_IDENTITY
from s3.authorization.facts import ARGUMENT_KEYS
from s3.policies.actions import (
    ACTION_OF_OPERATION,
    NOT_OFFERED,
    ON_BUCKETS,
    ON_OBJECTS,
    ON_ROLES,
    ON_STORED_VERSIONS,
)
from s3.policies.conditions import Condition
from s3.policies.language import (
    ADMIN_SERVICE,
    ARN,
    EXISTING_TAG,
    READ_SNAPSHOT,
    REQUEST_TAG,
    Statement,
    bucket_in,
    is_condition_key,
)
from s3.policies.patterns import NO_FACTS, Pattern
from s3.policies.principals import IAM_ARN
from s3.policies.trust import CALLER_KEYS, TRUST_KEYS, TrustStatement
from s3.policies.values import impossible_values, impossible_variables

_OF_S3 = ON_BUCKETS | ON_OBJECTS
_OF_ADMINS = frozenset({ADMIN_SERVICE})  # stands for all admin actions, which behave alike
_OF_SNAPSHOTS = frozenset({READ_SNAPSHOT})  # the exception, which concerns buckets and objects
_ALL = _OF_S3 | frozenset(ASSUME_ACTIONS) | _OF_ADMINS | _OF_SNAPSHOTS
# The actions that have each condition key, unless all do. A tag is represented by the prefix of its key.
_ACTIONS_WITH_KEY: Mapping[str, frozenset[str]] = {
    **{
        key: frozenset(action for action, keys in ARGUMENT_KEYS.items() if key in keys)
        for key in frozenset[str]().union(*ARGUMENT_KEYS.values())
    },
    **dict.fromkeys(("aws:requestedregion", "aws:resourceaccount", "s3:resourceaccount"), _OF_S3),
    **dict.fromkeys(
        ("s3:authtype", "s3:signatureage", "s3:signatureversion", "s3:x-amz-content-sha256"), _OF_S3
    ),
    EXISTING_TAG: ON_STORED_VERSIONS,
    "s3:versionid": frozenset(action for action in ON_OBJECTS if "Version" in action),
}
# These keys select objects, so an author expects them to work for each action on objects in the statement.
_SELECTING_KEYS = ("s3:prefix", EXISTING_TAG)
_BUCKET_START = re.compile(r"[a-z0-9.-]*")
_RESOURCE_ADVICE = (
    "actions on objects need BUCKET/* or BUCKET/KEY, and those on buckets need BUCKET"
)


class Defect(NamedTuple):
    """A restriction without effect. If one action or resource is the cause, `element` is its text."""

    reason: str
    element: str = ""


class KnownActions:
    """The actions of S3 and STS, and `added`: those of a node's admin operations and of its extensions.

    Admin actions are verified only if `added` has some. If it is None, any unknown name may be that of an extension.
    """

    def __init__(self, added: Collection[str] | None) -> None:
        self._is_open = added is None
        self._has_admins = any(action.startswith(ADMIN_SERVICE) for action in added or ())
        self._names = {name.lower(): name for name in (*_ALL, *NOT_OFFERED, *(added or ()))}
        self._matches: dict[str, frozenset[str]] = {}

    def matching(self, pattern: Pattern) -> frozenset[str]:
        """Returns the actions that a pattern covers."""
        if pattern.text not in self._matches:
            self._matches[pattern.text] = self._match(pattern)
        return self._matches[pattern.text]

    def _match(self, pattern: Pattern) -> frozenset[str]:
        text = pattern.text.lower()
        if pattern.is_literal:
            actions = frozenset([self._names[text]] if text in self._names else ())
        else:
            actions = frozenset(filter(pattern.matches, self._names.values()))
        if text == READ_SNAPSHOT.lower():
            return _OF_SNAPSHOTS
        if text.startswith(ADMIN_SERVICE):
            return _OF_ADMINS if actions or not self._has_admins else actions
        if self._is_open and not actions and text not in ACTION_OF_OPERATION:
            return frozenset({pattern.text})
        return actions


def find_defects(statement: Statement, known: KnownActions) -> Iterator[Defect]:
    """Yields the defects of a statement of an identity policy or a bucket policy."""
    actions_restrict = statement.allow == statement.not_action
    resources_restrict = statement.allow == statement.not_resource
    # This maps the text of each action pattern to the actions that it covers. Each step below narrows them.
    named = {pattern.text: known.matching(pattern) for pattern in statement.actions}
    if actions_restrict:
        yield from _unknown_actions(named)
    named = _built_in_actions(statement, named)
    if not named:
        return
    yield from _total_exemptions(statement)
    if resources_restrict:
        yield from _idle_resources(statement.resources, frozenset[str]().union(*named.values()))
    if not statement.not_resource:
        reached = frozenset[str]().union(*map(_actions_on, statement.resources))
        named = {text: actions & reached for text, actions in named.items()}
    if actions_restrict and not statement.allow:
        yield from _idle_actions(named, is_of_bucket=bool(statement.bucket))
    named = {text: actions for text, actions in named.items() if actions}
    if named:
        for condition in statement.conditions:
            if _fails_open(statement, condition):
                yield from _missing_key(condition, named)
    yield from _idle_values(statement, is_condition_key)


def find_trust_defects(trust: TrustStatement) -> Iterator[Defect]:
    """Yields the defects of a statement of a trust policy."""
    statement = trust.statement
    if not statement.allow:
        known = KnownActions(())
        named = {pattern.text: known.matching(pattern) for pattern in statement.actions}
        yield from _unknown_actions(named)
        yield from _principals_of_other_action(trust)
    yield from _keys_of_other_callers(trust)
    prefixes = tuple(issuer.claim_prefix for issuer in trust.issuers)
    yield from _idle_values(
        statement,
        lambda key: key in TRUST_KEYS or is_condition_key(key) or key.startswith(prefixes),
    )


def find_empty_operators(statement: Statement) -> Iterator[Defect]:
    """Yields a defect for each operator of an Allow that has no condition key, and so holds for every request."""
    if statement.allow:
        for operator in statement.empty_operators:
            yield Defect(f"{operator} has no condition key: give one, or remove the operator")


def _principals_of_other_action(denial: TrustStatement) -> Iterator[Defect]:
    """Yields a defect if a Deny names principals that assume roles only by an action that it does not cover."""
    covers_keys = denial.statement.names(ASSUME_ROLE)
    covers_tokens = denial.statement.names(ASSUME_WITH_WEB_IDENTITY)
    has_users = denial.principals.user_ids or denial.principals.account_ids
    if has_users and covers_tokens and not covers_keys:
        yield Defect(f"a user or an account is denied only by the action {ASSUME_ROLE}")
    if denial.issuers and covers_keys and not covers_tokens:
        yield Defect(f"a provider is denied only by the action {ASSUME_WITH_WEB_IDENTITY}")


def _keys_of_other_callers(trust: TrustStatement) -> Iterator[Defect]:
    """Yields a defect for each restriction by a condition key that none of the statement's callers has."""
    statement = trust.statement
    principals = trust.principals
    has_users = bool(principals.everybody or principals.user_ids or principals.account_ids)
    has_providers = bool(principals.everybody or trust.issuers)
    covers_keys = has_users and statement.names(ASSUME_ROLE)
    covers_tokens = has_providers and statement.names(ASSUME_WITH_WEB_IDENTITY)
    if covers_keys == covers_tokens:
        return
    for condition in statement.conditions:
        if not _fails_open(statement, condition):
            continue
        key = condition.key
        if covers_tokens and key in CALLER_KEYS:
            yield Defect(f"a web identity has no {key} when it assumes a role: test a claim")
        if covers_keys and key not in TRUST_KEYS:
            yield Defect(f"only a web identity has the claim {key}")


def _built_in_actions(
    statement: Statement, named: Mapping[str, frozenset[str]]
) -> dict[str, frozenset[str]]:
    """Returns the actions that a statement covers, without those of extensions, whose resources are unknown."""
    if statement.not_action:
        possible = _OF_S3 if statement.allow else _ALL
        named = {"any action of the statement": possible.difference(*named.values())}
    return {text: actions & _ALL for text, actions in named.items() if actions & _ALL}


def _total_exemptions(statement: Statement) -> Iterator[Defect]:
    """Yields a defect for each NotPrincipal or NotResource that leaves nothing to deny."""
    principals = statement.principals
    if principals is not None and principals.everybody and principals.excluded:
        yield Defect('NotPrincipal "*" exempts everybody')
    if statement.not_resource and not statement.allow:
        for resource in statement.resources:
            if resource.text.removeprefix(ARN) == "*":
                yield Defect('NotResource "*" exempts every resource', resource.text)


def _unknown_actions(named: Mapping[str, frozenset[str]]) -> Iterator[Defect]:
    covered = frozenset[str]().union(*named.values())
    for text, actions in named.items():
        if actions:
            continue
        meant = ACTION_OF_OPERATION.get(text.lower())
        if meant not in covered:
            advice = f"that operation needs {meant}" if meant else "correct or remove it"
            yield Defect(f"there is no action {text}: {advice}", text)


def _idle_actions(named: Mapping[str, frozenset[str]], *, is_of_bucket: bool) -> Iterator[Defect]:
    for text, actions in named.items():
        if not actions:
            yield Defect(f"{text} applies to none of the resources: {_RESOURCE_ADVICE}", text)
        elif is_of_bucket and actions == {"s3:ListAllMyBuckets"}:
            yield Defect(f"only the caller's own policies decide on {text}", text)


def _idle_resources(resources: Sequence[Pattern], actions: frozenset[str]) -> Iterator[Defect]:
    """Yields a defect for each resource to which none of the actions applies.

    It is customary to list both BUCKET and BUCKET/*, so one fitting resource is enough for each bucket.
    """
    fitting = {
        bucket_in(resource.text)
        for resource in resources
        if not actions.isdisjoint(_actions_on(resource))
    }
    for resource in resources:
        yield from map(Defect, impossible_variables(resource, is_condition_key))
        if bucket_in(resource.text) in fitting or "*" in fitting:
            continue
        if not _actions_on(resource):
            yield Defect(f"no bucket or object can have the ARN {resource.text}", resource.text)
        else:
            yield Defect(
                f"none of the actions applies to {resource.text}: {_RESOURCE_ADVICE}", resource.text
            )


def _actions_on(resource: Pattern) -> frozenset[str]:
    """Returns the actions whose resources a pattern may match."""
    if resource.text.startswith(IAM_ARN):
        return ON_ROLES
    name = resource.text.removeprefix(ARN)
    if not name.strip("*"):
        return _ALL
    rest = _BUCKET_START.sub("", name, count=1)
    if not rest:
        return ON_BUCKETS | _OF_SNAPSHOTS
    if rest[0] not in "/*?$" or rest == "/" or name[0] == "/":
        return frozenset()
    without_variables = re.sub(r"\$\{[^{}]*\}", "", rest)
    return (ON_OBJECTS if "/" in without_variables else _OF_S3) | _OF_SNAPSHOTS


def _fails_open(statement: Statement, condition: Condition) -> bool:
    """Returns whether a request that lacks the condition's key gets past the condition."""
    return condition.holds(NO_FACTS) == statement.allow


def _missing_key(condition: Condition, named: Mapping[str, frozenset[str]]) -> Iterator[Defect]:
    """Yields a defect if the key of a condition does not exist for the actions that the author must have meant."""
    key = condition.key
    family = next((tag for tag in (EXISTING_TAG, REQUEST_TAG) if key.startswith(tag)), key)
    if condition.operator == "Null" and True in condition.values and family != EXISTING_TAG:
        return  # An Allow forbids an argument, which an action that cannot take it fulfils.
    having = _ACTIONS_WITH_KEY.get(family, _ALL)
    lacking = [text for text, actions in named.items() if actions.isdisjoint(having)]
    if len(lacking) < len(named):
        expects_absence = condition.if_exists or condition.operator == "Null"
        if expects_absence or family not in _SELECTING_KEYS:
            return
        lacking = [text for text in lacking if named[text] <= ON_OBJECTS]
    if lacking:
        advice = ": select objects by the Resource" if family in _SELECTING_KEYS else ""
        yield Defect(f"the condition key {key} does not exist for {lacking[0]}{advice}")


def _idle_values(statement: Statement, is_key: Callable[[str], bool]) -> Iterator[Defect]:
    for condition in statement.conditions:
        for name in condition.lookalikes:  # in any statement, because it would admit somebody else
            yield Defect(
                f"{name!a} would be mistaken for {normalize_dn(name)!a}: write that, or rename the entry"
            )
        if statement.allow == condition.is_negated:
            yield from map(Defect, impossible_values(condition, is_key))
