"""Tells whether a change can only take access away. To remove a Deny is a grant.

The functions that take a `state` block, and raise the errors of cli.declared.current.
"""

from pathlib import Path

from cli.declared import current
from cli.declared.model import DeclaredGroup, JsonObject


def is_narrowed(old: JsonObject | None, new: JsonObject | None) -> bool:
    """Returns whether a policy gains no Allow and loses no Deny. None stands for no policy."""
    before = _list_statements(old)
    after = _list_statements(new)
    gained = (statement for statement in after if statement not in before)
    lost = (statement for statement in before if statement not in after)
    gains_only_denials = all(statement.get("Effect") == "Deny" for statement in gained)
    return gains_only_denials and all(statement.get("Effect") == "Allow" for statement in lost)


def only_allows(state: Path | None, noun: str, name: str) -> bool:
    """Returns whether a "policy" or a "group" has no Deny."""
    policies = current.read_policies(state)
    if noun == "policy":
        return is_narrowed(policies.get(name), None)
    group = current.read_groups(state).get(name, DeclaredGroup())
    documents = [*map(policies.get, group.policies or ()), *(group.inline_policies or {}).values()]
    return all(is_narrowed(document, None) for document in documents)


def _list_statements(policy: JsonObject | None) -> list[JsonObject]:
    statements = (policy or {}).get("Statement", [])
    return statements if isinstance(statements, list) else [statements]
