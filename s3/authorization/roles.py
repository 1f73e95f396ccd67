"""Decides whether an access key or a web identity may assume a role (ADR 72).

A Deny in the trust policy, or in any policy of the caller, always wins. The trust policy must allow the caller. Unless
it names the caller itself, and that is in the role's account, a policy of the caller must allow it, too.
"""

from collections.abc import Sequence

import attrs
from msgspec.structs import replace

from cluster.base.access_clock import PossibleTime
from s3.authorization.admin_actions import ASSUME_ROLE, ASSUME_WITH_WEB_IDENTITY, caller_facts
from s3.policies.decision import Decision, Question, evaluate
from s3.policies.language import CLAIM, Grants, Statement, Statements
from s3.policies.patterns import Facts, UnknownFactError
from s3.policies.trust import EXTERNAL_ID, ROLE_SESSION_NAME, TrustedIssuer, TrustStatement
from s3.protocol.messages import UNKNOWN_CLIENT
from s3.request import ANONYMOUS, Identity


@attrs.frozen(kw_only=True)
class RoleRequest:
    """What a client of STS says about a role, and the facts of its request."""

    arn: str
    session_name: str
    external_id: str
    remote: str
    is_secure: bool
    now: PossibleTime
    is_relayed: bool = False  # see RequestHead

    @property
    def source_address(self) -> str:
        """The client's address for policies, or UNKNOWN_CLIENT."""
        return UNKNOWN_CLIENT if self.is_relayed else self.remote


@attrs.frozen(kw_only=True)
class TrustingRole:
    """A role, as far as the decision depends on it. `arn` is a result of role_arn."""

    arn: str
    account_id: str
    trust: Sequence[TrustStatement]


def trusts_caller(role: TrustingRole, identity: Identity, request: RoleRequest) -> bool:
    """Returns whether the holder of an access key may assume a role."""
    facts = _TrustFacts.of(identity, ASSUME_ROLE, request)
    grants = identity.grants
    named = [trust for trust in role.trust if trust.principals.include(facts, with_users=True)]
    matching = [trust for trust in named if _holds(trust.statement, ASSUME_ROLE, facts)]
    if not matching or not all(trust.statement.allow for trust in matching):
        return False
    if _denies_everywhere(grants, ASSUME_ROLE, facts):
        return False
    is_named = any(trust.principals.include(facts, with_users=False) for trust in matching)
    if is_named and identity.owner_id == role.account_id:
        grants = attrs.evolve(grants, everything=True)
    question = Question(ASSUME_ROLE, role.arn, facts)
    return evaluate(question, grants, Statements(), is_foreign=False) is Decision.ALLOW


def trusts_web_identity(
    role: TrustingRole,
    issuer: TrustedIssuer,
    claims: tuple[tuple[str, tuple[str, ...]], ...],
    request: RoleRequest,
) -> bool:
    """Returns whether a verified web identity may assume a role. A claim that is not in `claims` is unknown."""
    identity = replace(ANONYMOUS, claims=claims)
    facts = _TrustFacts.of(identity, ASSUME_WITH_WEB_IDENTITY, request, issuer.claim_prefix)
    named = [trust for trust in role.trust if trust.principals.everybody or issuer in trust.issuers]
    matching = [
        trust for trust in named if _holds(trust.statement, ASSUME_WITH_WEB_IDENTITY, facts)
    ]
    return bool(matching) and all(trust.statement.allow for trust in matching)


def denies_web_identity(role: TrustingRole, identity: Identity, request: RoleRequest) -> bool:
    """Returns whether one of the policies that a web identity has from its provider denies it a role."""
    facts = _TrustFacts.of(identity, ASSUME_WITH_WEB_IDENTITY, request)
    if _denies_everywhere(identity.grants, ASSUME_WITH_WEB_IDENTITY, facts):
        return True
    question = Question(ASSUME_WITH_WEB_IDENTITY, role.arn, facts)
    decision = evaluate(question, identity.grants, Statements(), is_foreign=False)
    return decision is Decision.EXPLICIT_DENY


def _denies_everywhere(grants: Grants, action: str, facts: Facts) -> bool:
    # "arn:aws:s3:::*" also stands for all resources, although it does not match the ARN of a role.
    return any(
        denial.everywhere and _holds(denial, action, facts) for denial in grants.all_denials()
    )


def _holds(statement: Statement, action: str, facts: Facts) -> bool:
    try:
        return statement.names(action) and statement.applies(facts)
    except UnknownFactError:
        return not statement.allow


@attrs.frozen
class _TrustFacts:
    """The facts about the caller, with the keys of STS, and with the claims also under the name of their issuer."""

    _facts: Facts
    _request: RoleRequest
    _claim_prefix: str

    @classmethod
    def of(
        cls, identity: Identity, action: str, request: RoleRequest, claim_prefix: str = CLAIM
    ) -> Facts:
        facts = caller_facts(
            identity, action, request.source_address, request.is_secure, request.now
        )
        return cls(facts, request, claim_prefix)

    def get(self, key: str) -> Sequence[str] | None:
        if key == EXTERNAL_ID:
            return (self._request.external_id,) if self._request.external_id else None
        if key == ROLE_SESSION_NAME:
            return (self._request.session_name,)
        if key.startswith(self._claim_prefix):
            key = CLAIM + key.removeprefix(self._claim_prefix)
        return self._facts.get(key)
