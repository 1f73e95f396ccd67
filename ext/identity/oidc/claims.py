"""Maps the verified claims of a web identity to policies and policy variables, as its provider's settings say."""

from collections.abc import Mapping
from typing import Any

from cluster.access.records import Provider, is_name
from cluster.access.session_tokens import Claims
from s3.policies.patterns import compile_pattern

MAX_CLAIMED_POLICIES = 256


def claim_values(claims: Mapping[str, Any], name: str) -> tuple[str, ...]:
    """Returns the values of a claim as texts. A dot in the name may lead into a nested object.

    An email address that the provider marks as unverified counts as absent, because anybody could have entered it.
    """
    if name == "email" and claims.get("email_verified") in (False, "false"):
        return ()
    claim = _find(claims, name)
    values = claim if isinstance(claim, list) else [claim]
    return tuple(
        str(value).lower() if isinstance(value, bool) else str(value)
        for value in values
        if isinstance(value, str | int) and value != ""
    )


def _find(claims: Mapping[str, Any], name: str) -> Any:
    if name in claims:
        return claims[name]
    for key, value in claims.items():
        if isinstance(value, dict) and name.startswith(f"{key}."):
            return _find(value, name.removeprefix(f"{key}."))
    return None


def granted_policies(provider: Provider, claims: Mapping[str, Any]) -> set[str]:
    """Returns the policies of the rules that match."""
    return {
        rule.policy
        for rule in provider.rules
        if all(
            any(map(compile_pattern(pattern).matches, claim_values(claims, name)))
            for name, pattern in rule.claims
        )
    }


def claimed_policies(provider: Provider, claims: Mapping[str, Any]) -> list[str]:
    """Returns the names in the policy claim, which is a list or a text with commas. They need not exist."""
    values = claim_values(claims, provider.policy_claim) if provider.policy_claim else ()
    names = {name.strip() for value in values for name in value.split(",")}
    return sorted(filter(is_name, names))


def carried_claims(provider: Provider, claims: Mapping[str, Any]) -> Claims:
    """Returns the claims that a session carries for its policies, by their lowercase names."""
    names = dict.fromkeys(("sub", "iss", *provider.claims))
    return tuple((name.lower(), claim_values(claims, name)) for name in names)
