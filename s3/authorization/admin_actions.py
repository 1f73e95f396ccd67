"""Decides on the actions that concern no bucket: admin operations, and those of STS.

Only the root key pair, and users of the built-in account whose policies name an `admin:` action, can administer the
cluster. The exception is that every user can manage its own password and keys.
"""

from collections.abc import Sequence

import attrs

from cluster.base.access_clock import PossibleTime
from cluster.base.ids import DEFAULT_ACCOUNT
from s3.authorization.facts import PermissionFacts, RequestFacts
from s3.policies.decision import Decision, Question, evaluate
from s3.policies.language import ARN, Statements
from s3.policies.patterns import Facts, UnknownFactError
from s3.protocol.messages import UNKNOWN_CLIENT, Headers, RequestHead
from s3.request import Identity, Need
from s3.signatures.sigv4 import UNSIGNED_PAYLOAD, Verified

ASSUME_ROLE = "sts:AssumeRole"
ASSUME_WITH_WEB_IDENTITY = "sts:AssumeRoleWithWebIdentity"
ASSUME_WITH_LDAP_IDENTITY = "sts:AssumeRoleWithLDAPIdentity"
ASSUME_ACTIONS = (ASSUME_ROLE, ASSUME_WITH_WEB_IDENTITY, ASSUME_WITH_LDAP_IDENTITY)
# A user who has signed in with its password needs no Allow for these.
SELF_SERVICE_ACTIONS = frozenset(
    {
        "admin:ChangeOwnPassword",
        "admin:CreateOwnAccessKey",
        "admin:ListOwnAccessKeys",
        "admin:RemoveOwnAccessKey",
    }
)
_NO_STATEMENTS = Statements()


def may_administer(
    identity: Identity, action: str, *, remote: str, is_secure: bool, now: PossibleTime
) -> bool:
    """Returns whether a caller at the address `remote` may run an admin operation."""
    return _allows(identity, action, caller_facts(identity, action, remote, is_secure, now))


def may_always_administer(identity: Identity, action: str) -> bool:
    """Returns whether an admin operation is allowed whatever values the condition keys have."""
    return _allows(identity, action, _UnknownFacts())


def is_denied(
    identity: Identity, action: str, *, remote: str, is_secure: bool, now: PossibleTime
) -> bool:
    """Returns whether a Deny in any policy of the caller, its key or its session covers an action.

    Only a pattern that begins with "sts:" denies a web identity or a person of the directory a session of its own. A
    Deny by "*" or NotAction was written for S3, and applies to the requests of that session.
    """
    question = Question(action, ARN, caller_facts(identity, action, remote, is_secure, now))
    grants = identity.grants
    denials = grants.all_denials()
    if action in {ASSUME_WITH_WEB_IDENTITY, ASSUME_WITH_LDAP_IDENTITY}:
        # The actions of an Allow are matched in just this strict way.
        denials = [denial for denial in denials if attrs.evolve(denial, allow=True).names(action)]
    denying = attrs.evolve(grants, statements=denials, limits=(), everything=True)
    return evaluate(question, denying, _NO_STATEMENTS, is_foreign=False) is not Decision.ALLOW


def _allows(identity: Identity, action: str, facts: Facts) -> bool:
    grants = identity.grants
    if action not in SELF_SERVICE_ACTIONS:
        if identity.owner_id != DEFAULT_ACCOUNT:
            return False
    elif identity.has_signed_in:
        grants = attrs.evolve(grants, everything=True)
    question = Question(action, ARN, facts)
    return evaluate(question, grants, _NO_STATEMENTS, is_foreign=False) is Decision.ALLOW


def caller_facts(
    identity: Identity, action: str, remote: str, is_secure: bool, now: PossibleTime
) -> Facts:
    """Returns the values of the condition keys for an action that concerns no bucket. `remote` may be unknown."""
    scheme = "https" if is_secure else "http"
    head = RequestHead(
        method="POST",
        path=b"/",
        query=b"",
        headers=Headers(()),
        remote=remote,
        scheme=scheme,
        is_relayed=remote == UNKNOWN_CLIENT,
    )
    verified = Verified(
        access_key=identity.access_key, payload=UNSIGNED_PAYLOAD, presigned=False, signature=""
    )
    request = RequestFacts(
        identity=identity, verified=verified, head=head, region="", received=now.latest, now=now
    )
    return _CallerFacts(PermissionFacts(request, Need(action, ""), "", None))


@attrs.frozen
class _CallerFacts:
    """The facts about the caller, its address and the time. Headers are unknown, and the keys of S3 are absent."""

    _facts: Facts

    def get(self, key: str) -> Sequence[str] | None:
        if key in {"aws:referer", "aws:useragent", "s3:tlsversion"}:
            raise UnknownFactError(key)
        return None if key.startswith("s3:") else self._facts.get(key)


class _UnknownFacts:
    def get(self, key: str) -> Sequence[str] | None:
        raise UnknownFactError(key)
