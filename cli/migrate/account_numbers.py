"""Finds the numbers of accounts in the bucket policy of another server. There is no I/O here.

Here, every number means the default account, so a grant to a partner would become one to the local users.
"""

import json
import re

_NUMBERED_ARN = re.compile(r"arn:[^:]*:(?:iam|sts|\*):[^:]*:[0-9*?]*[0-9][0-9*?]*:")
_NUMBER = re.compile(r"[0-9*?-]*[0-9][0-9*?-]*")
_ACCOUNT_FIELDS = ("aws", "account", "owner")  # how their names end


def names_account_number(policy: str) -> bool:
    """Returns whether a policy names an account by its number. One that is no JSON names none."""
    try:
        return _has_number(json.loads(policy))
    except ValueError:
        return False


def portable_denials(policy: str) -> str:
    """Returns a policy of the Deny statements that name no number, or "" if there are none.

    No Allow is kept, because a Deny that is left out may have limited it.
    """
    document = json.loads(policy)
    given = document.get("Statement")
    denials = [
        statement
        for statement in (given if isinstance(given, list) else [given])
        if isinstance(statement, dict)
        and statement.get("Effect") == "Deny"
        and not _has_number(statement)
    ]
    return json.dumps(document | {"Statement": denials}) if denials else ""


def _has_number(value: object, field: str = "") -> bool:
    if isinstance(value, dict):
        return any(_has_number(child, name) for name, child in value.items())
    if isinstance(value, list):
        return any(_has_number(child, field) for child in value)
    text = str(value)
    if field.lower().endswith(_ACCOUNT_FIELDS) and _NUMBER.fullmatch(text):
        return True
    return _NUMBERED_ARN.match(text) is not None
