"""The users and accounts that a policy names ("AWS JSON policy elements: Principal", IAM User Guide).

A bucket policy names principals by ARN, but it grants to ids. Each name is resolved when the policy is written, and the
ids are stored with the document. A user or account that is later created with the same name therefore inherits nothing.
"""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from cluster.base.ids import DEFAULT_ACCOUNT
from s3.policies.conditions import PolicyError
from s3.policies.patterns import Facts

ACCOUNT_ID = "storectl:accountid"  # an internal fact, which policies cannot use
_ACCOUNT_KEY, _ARN_KEY = "aws:principalaccount", "aws:principalarn"
_ACCOUNT_KEYS = frozenset({_ACCOUNT_KEY, "aws:resourceaccount", "s3:resourceaccount"})
_IAM_ARN = re.compile(r"arn:aws:iam::([^:*?$]*):(.*)", re.DOTALL)
_USER = re.compile(r"user/(?:[^*?]*/)?([^/*?]+)")  # users have no paths here, so a path is ignored
_ACCOUNT_NAME = re.compile(r"[^*?$]+")


class PrincipalName(NamedTuple):
    """The name of an account, or of a user in it."""

    account: str
    user: str = ""


class Principals(msgspec.Struct, frozen=True):
    """The callers to which a statement of a bucket policy applies."""

    everybody: bool = False
    user_ids: frozenset[str] = frozenset()
    account_ids: frozenset[str] = frozenset()
    excluded: bool = False  # NotPrincipal: the statement applies to all other callers

    def include(self, facts: Facts, *, with_users: bool) -> bool:
        """Returns whether the statement applies to the caller.

        With `with_users`, an account also stands for its users. Under NotPrincipal it never does, because AWS tells
        authors to list the account together with the user whom they want to exempt.
        """
        (account_id,) = facts.get(ACCOUNT_ID) or ("",)
        if facts.get("aws:username"):
            (user_id,) = facts.get("aws:userid") or ("",)
            by_account = with_users and not self.excluded and account_id in self.account_ids
            is_named = by_account or user_id in self.user_ids
        else:
            is_named = account_id in self.account_ids
        return (self.everybody or is_named) is not self.excluded


def parse_principals(value: Any, ids: Mapping[PrincipalName, str], *, excluded: bool) -> Principals:
    """Parses Principal or NotPrincipal. A name that is not in `ids` is used as its own id. Raises PolicyError."""
    if value == "*":
        return Principals(everybody=True, excluded=excluded)
    if not isinstance(value, dict) or not value or not set(value) <= {"AWS", "CanonicalUser"}:
        raise PolicyError('must be "*" or {"AWS": …}')
    names, everybody = [], False
    for kind, given in value.items():
        texts = given if isinstance(given, list) and given else [given]
        for text in texts:
            name = _principal_name(kind, text) if isinstance(text, str) else None
            if name is not None:
                names.append(name)
            elif (kind, text) == ("AWS", "*"):
                everybody = True
            else:
                raise PolicyError(f"{text!r} is neither a user nor an account")
    user_ids = frozenset(ids.get(name, name.user) for name in names if name.user)
    account_ids = frozenset(ids.get(name, name.account) for name in names if not name.user)
    return Principals(everybody, user_ids, account_ids, excluded)


def _principal_name(kind: str, text: str) -> PrincipalName | None:
    if kind == "CanonicalUser":
        return PrincipalName(text) if text else None
    if re.fullmatch(r"[0-9]{12}", text):
        return PrincipalName(DEFAULT_ACCOUNT)
    arn = _IAM_ARN.fullmatch(text)
    if arn is None:
        return None
    if arn[2] == "root":
        return PrincipalName(_account_name(arn[1]))
    user = _USER.fullmatch(arn[2])
    return None if user is None else PrincipalName(_account_name(arn[1]), user[1])


def _account_name(text: str) -> str:
    """Returns the account's name. Accounts are not numbered here, so an AWS account number means the default one."""
    return DEFAULT_ACCOUNT if not text or text.isdecimal() else text


def normalize_condition_value(key: str, text: str) -> str:
    """Normalizes an account or a principal's ARN in a condition, so that it means the same as in Principal."""
    if key in _ACCOUNT_KEYS and text:
        return _account_name(text)
    arn = _IAM_ARN.fullmatch(text) if key == _ARN_KEY else None
    if arn is None:
        return text
    user = _USER.fullmatch(arn[2])
    return f"arn:aws:iam::{_account_name(arn[1])}:{arn[2] if user is None else f'user/{user[1]}'}"


def _account_in_condition(key: str, text: str) -> PrincipalName | None:
    if key == _ACCOUNT_KEY and _ACCOUNT_NAME.fullmatch(text):
        return PrincipalName(_account_name(text))
    arn = _IAM_ARN.fullmatch(text) if key == _ARN_KEY else None
    return None if arn is None else PrincipalName(_account_name(arn[1]))


class _SuccessorFacts(msgspec.Struct, frozen=True):
    """The facts of a caller whose account reuses the name of a removed one. They give the account's id as its name."""

    facts: Facts
    name: str
    account_id: str

    def get(self, key: str) -> Sequence[str] | None:
        values = self.facts.get(key)
        if values and key == _ACCOUNT_KEY:
            return (self.account_id,)
        if values and key == _ARN_KEY:
            return (values[0].replace(f"::{self.name}:", f"::{self.account_id}:", 1),)
        return values


def facts_for_conditions(facts: Facts, ids: Mapping[PrincipalName, str]) -> Facts:
    """Keeps conditions on the name of a removed account from matching a new account of that name."""
    (name,) = facts.get(_ACCOUNT_KEY) or ("",)
    (account_id,) = facts.get(ACCOUNT_ID) or ("",)
    if ids.get(PrincipalName(name), account_id) == account_id:
        return facts
    return _SuccessorFacts(facts, name, account_id)


def named_principals(text: str) -> Sequence[PrincipalName]:
    """Lists the users and accounts that a valid bucket policy names, as principals or in conditions on the caller."""
    names: set[PrincipalName] = set()
    _replace_names(json.loads(text), names.add)
    return sorted(names)


def with_removed_as_ids(text: str, removed: Mapping[PrincipalName, str]) -> str:
    """Replaces the names of removed principals in a valid bucket policy by their ids, as AWS does.

    This keeps a client that reads, edits and rewrites the policy from granting to a new principal with the same name.
    """
    if not removed:
        return text
    document = json.loads(text)
    _replace_names(document, removed.get)
    return json.dumps(document)


def _replace_names(document: Any, replacement: Callable[[PrincipalName], str | None]) -> None:
    """Replaces each value that names a principal, in place, unless `replacement` returns None."""

    def replace(field: Any, key: str, parse: Callable[[str, str], PrincipalName | None]) -> None:
        def one(value: Any) -> Any:
            name = parse(key, str(value))
            return value if name is None else replacement(name) or value

        given = field[key]
        field[key] = [one(value) for value in given] if isinstance(given, list) else one(given)

    statements = document["Statement"]
    for statement in statements if isinstance(statements, list) else [statements]:
        principals = statement.get("Principal") or statement["NotPrincipal"]
        for kind in principals if isinstance(principals, dict) else ():
            replace(principals, kind, _principal_name)
        for operator, comparisons in statement.get("Condition", {}).items():
            for key in () if "Null" in operator else comparisons:
                replace(comparisons, key, lambda k, text: _account_in_condition(k.lower(), text))
