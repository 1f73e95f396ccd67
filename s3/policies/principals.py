"""The users, roles and accounts that a policy names ("AWS JSON policy elements: Principal", IAM User Guide).

A bucket policy names principals by ARN, but it grants to ids. Each name is resolved when the policy is written, and the
ids are stored with the document. A user or account that is later created with the same name therefore inherits nothing.
"""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from cluster.base.ids import DEFAULT_ACCOUNT, ROLE_MARK, role_principal
from s3.policies.conditions import PolicyError
from s3.policies.patterns import Facts

IAM_ARN = "arn:aws:iam::"
# Stands for the account root where clients insist on twelve digits. Unlike zeros, nobody uses it as a placeholder.
ROOT_ACCOUNT_NUMBER = "000000000001"
ACCOUNT_ID = "storectl:accountid"  # an internal fact, which policies cannot use
WEB_IDENTITY = "oidc:"  # begins the name of a web identity, in which a slash does not mark a path
_ACCOUNT_KEY = "aws:principalaccount"
_ARN_KEY = "aws:principalarn"
_ACCOUNT_KEYS = frozenset({_ACCOUNT_KEY, "aws:resourceaccount", "s3:resourceaccount"})
_IAM_ARN = re.compile(r"arn:aws:iam::([^:*?$]*):(.*)", re.DOTALL)
_MEMBER = re.compile(r"(user|role)/(?:[^*?]*/)?([^/*?]+)")  # a path has no effect, and is ignored
_ROLE_PATTERN = re.compile(r"arn:aws:iam::([^:*?$]*|\*):role/(?:[^*?$]*/([^/*?$]+)|([^/]+))")
_ACCOUNT_NAME = re.compile(r"[^*?$]+")


class PrincipalName(NamedTuple):
    """The name of an account, or of a user or a role in it. For a role, see role_principal."""

    account: str
    user: str = ""

    def __str__(self) -> str:
        if not self.user:
            return f"account {self.account}"
        noun = "role" if self.user.startswith(ROLE_MARK) else "user"
        return f"{noun} {self.user.removeprefix(ROLE_MARK)} in account {self.account}"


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
    names = []
    everybody = False
    for kind, given in value.items():
        texts = given if isinstance(given, list) and given else [given]
        for text in texts:
            name = _principal_name(kind, text) if isinstance(text, str) else None
            if name is not None:
                names.append(name)
            elif (kind, text) == ("AWS", "*"):
                everybody = True
            else:
                raise PolicyError(f"{text!r} is neither a user, a role nor an account")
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
        return PrincipalName(account_in_arn(arn[1]))
    if (member := _MEMBER.fullmatch(arn[2])) is None:
        return None
    name = role_principal(member[2]) if member[1] == "role" else member[2]
    return PrincipalName(account_in_arn(arn[1]), name)


def role_arn(account: str, role: str) -> str:
    """Returns the ARN of a role as policies see it."""
    return f"{IAM_ARN}{account}:role/{role}"


def split_role_arn(text: str) -> tuple[str, str] | None:
    """Returns the account, as it is spelled, and the name in the ARN of a role, or None for any other text."""
    arn = _IAM_ARN.fullmatch(text)
    member = _MEMBER.fullmatch(arn[2]) if arn else None
    if arn and member and member[1] == "role":
        return arn[1], member[2]
    return None


def normalize_role_resource(text: str) -> str | None:
    """Returns a Resource as a pattern for the results of role_arn, or None if it cannot be one."""
    match = _ROLE_PATTERN.fullmatch(text)
    return None if match is None else role_arn(account_in_arn(match[1]), match[2] or match[3])


def account_in_arn(text: str) -> str:
    """Returns the name of the account in an ARN. Accounts are not numbered here, so a number means the default one."""
    return DEFAULT_ACCOUNT if not text or text.isdecimal() else text


def normalize_condition_value(key: str, text: str) -> str:
    """Normalizes an account or a principal's ARN in a condition, so that it means the same as in Principal."""
    if key in _ACCOUNT_KEYS and text:
        return account_in_arn(text)
    arn = _IAM_ARN.fullmatch(text) if key == _ARN_KEY else None
    if arn is None:
        return text
    member = None if arn[2].startswith(f"user/{WEB_IDENTITY}") else _MEMBER.fullmatch(arn[2])
    name = arn[2] if member is None else f"{member[1]}/{member[2]}"
    return f"{IAM_ARN}{account_in_arn(arn[1])}:{name}"


def _account_in_condition(key: str, text: str) -> PrincipalName | None:
    key = key.lower()
    if key == _ACCOUNT_KEY and _ACCOUNT_NAME.fullmatch(text):
        return PrincipalName(account_in_arn(text))
    arn = _IAM_ARN.fullmatch(text) if key == _ARN_KEY else None
    return None if arn is None else PrincipalName(account_in_arn(arn[1]))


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
    """Lists those whom a valid bucket policy or trust policy names, as principals or in conditions on the caller."""
    names: set[PrincipalName] = set()
    _replace_names(json.loads(text), names.add)
    return sorted(names)


def with_removed_as_ids(text: str, removed: Mapping[PrincipalName, str]) -> str:
    """Replaces the names of removed principals in a valid policy by their ids, as AWS does.

    This keeps a client that reads, edits and rewrites the policy from granting to a new principal with the same name.
    """
    if not removed:
        return text
    document = json.loads(text)
    _replace_names(document, removed.get)
    return json.dumps(document)


def _replace_names(document: Any, replacement: Callable[[PrincipalName], str | None]) -> None:
    """Replaces each value that names a principal, in place, unless `replacement` returns None."""

    def replace_in(field: Any, key: str, parse: Callable[[str, str], PrincipalName | None]) -> None:
        def replaced(value: Any) -> Any:
            name = parse(key, str(value))
            if name is None:
                return value
            return replacement(name) or value

        given = field[key]
        if isinstance(given, list):
            field[key] = [replaced(value) for value in given]
        else:
            field[key] = replaced(given)

    statements = document["Statement"]
    if not isinstance(statements, list):
        statements = [statements]
    for statement in statements:
        principals = statement.get("Principal") or statement["NotPrincipal"]
        if isinstance(principals, dict):
            for kind in principals:
                replace_in(principals, kind, _principal_name)
        for operator, comparisons in statement.get("Condition", {}).items():
            if "Null" in operator:
                continue  # its values are booleans
            for key in comparisons:
                replace_in(comparisons, key, _account_in_condition)
