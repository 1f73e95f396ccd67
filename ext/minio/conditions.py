"""Converts condition operators between MinIO's meaning and that of AWS. Pure.

MinIO negates a comparison after it has applied the quantifier, and AWS before. ForAnyValue:StringNotEquals therefore
means "no value is equal" there, which is ForAllValues:StringNotEquals here. MinIO ignores the quantifier of an operator
that does not compare text, and its NumericNotEquals and DateNotEquals do not hold for a missing key.

Source: the package policy/condition of github.com/minio/pkg, version 3.0.28.
"""

import copy
from typing import Any

from s3.policies.conditions import PolicyError

_Json = dict[str, Any]
_OPPOSITE = {"ForAnyValue": "ForAllValues", "ForAllValues": "ForAnyValue"}


def translate_condition(condition: dict[str, _Json] | None) -> dict[str, _Json]:
    """Returns a Condition of MinIO with our operators. Raises PolicyError if two comparisons become one."""
    translated: dict[str, _Json] = {}
    for operator, comparisons in (condition or {}).items():
        merged = translated.setdefault(_our_operator(operator), {})
        if twice := merged.keys() & comparisons:
            raise PolicyError(f"{min(twice)} is compared twice by operators that mean {operator}")
        merged |= comparisons
    return translated


def with_minio_operators(document: _Json) -> _Json:
    """Returns a valid policy in a form that keeps its meaning if a client of MinIO writes it back."""
    decoded = copy.deepcopy(document)
    statements = decoded["Statement"]
    if not isinstance(statements, list):
        statements = [statements]
    for statement in statements:
        if "Condition" in statement:
            statement["Condition"] = {
                _swap(name): value for name, value in statement["Condition"].items()
            }
    return decoded


def _our_operator(operator: str) -> str:
    quantifier, _, name = operator.rpartition(":")
    if name.startswith(("String", "Binary", "Arn")) or (quantifier and quantifier not in _OPPOSITE):
        return _swap(operator)
    return f"ForAnyValue:{name}" if name in {"NumericNotEquals", "DateNotEquals"} else name


def _swap(operator: str) -> str:
    quantifier, _, name = operator.partition(":")
    is_swapped = quantifier in _OPPOSITE and name.startswith("StringNot")
    return f"{_OPPOSITE[quantifier]}:{name}" if is_swapped else operator
