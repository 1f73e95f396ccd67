"""Combines the caller's policies with a bucket's policy and ACLs ("Policy evaluation logic", IAM User Guide).

An explicit Deny always wins. Otherwise one Allow is enough within an account, while access to a bucket of another
account needs one from the caller's own policies and one from the bucket. The policy of an access key or a session
grants nothing, but must allow the request, too.
"""

import enum
import re

import msgspec

from s3.policies.language import Grants, Statement, Statements
from s3.policies.patterns import Facts, UnknownFactError

_LITERAL_START = re.compile(r"[^*?$]*")
_NO_STATEMENTS = Statements()


class Decision(enum.Enum):
    """The result of an evaluation."""

    ALLOW = enum.auto()
    IMPLICIT_DENY = enum.auto()
    EXPLICIT_DENY = enum.auto()


class Question(msgspec.Struct, frozen=True):
    """Asks whether an action is allowed on a resource.

    Attributes:
        action: The IAM action.
        resource: The ARN, or with `is_prefix` the beginning of all ARNs in question.
        facts: The values of the condition keys.
        optimistic: Asks whether the action could be allowed once the unknown facts are known. Otherwise it must be
            allowed whatever their values are.
        is_prefix: Asks whether the action could be allowed on some resource that begins with `resource`.
    """

    action: str
    resource: str
    facts: Facts
    optimistic: bool = False
    is_prefix: bool = False


def evaluate(
    question: Question,
    own: Grants,
    of_bucket: Statements,
    *,
    is_foreign: bool,
    by_acl: bool = False,
) -> Decision:
    """Answers a question.

    Args:
        question: What is asked.
        own: The policies of the caller.
        of_bucket: The policy of the bucket that the resource belongs to.
        is_foreign: The caller has signed, and belongs to another account than the bucket.
        by_acl: An ACL grants the action, which counts like an Allow in the bucket's policy.
    """
    # Whether the caller's side and the bucket's side allow the action. Once one does, only its Denies still matter.
    allowed = [own.everything, by_acl]
    for side, statements in enumerate((own.statements, of_bucket)):
        for statement in statements.about(question.action):
            if statement.allow and allowed[side]:
                continue
            if not matches(statement, question, is_foreign):
                continue
            if not statement.allow:
                return Decision.EXPLICIT_DENY
            allowed[side] = True
    is_allowed = all(allowed) if is_foreign else any(allowed)
    for limit in own.limits:
        decision = evaluate(question, Grants(limit), _NO_STATEMENTS, is_foreign=False)
        if decision is Decision.EXPLICIT_DENY:
            return decision
        if decision is Decision.IMPLICIT_DENY:
            is_allowed = False
    return Decision.ALLOW if is_allowed else Decision.IMPLICIT_DENY


def matches(statement: Statement, question: Question, is_foreign: bool) -> bool:
    """Returns whether a statement that covers the action of a question applies to it. See `evaluate`."""
    try:
        if not question.is_prefix:
            return statement.is_about(question.resource, question.facts, is_foreign=is_foreign)
        if statement.allow:
            covers = _may_cover(statement, question.resource)
        else:
            covers = statement.everywhere
        return covers and statement.applies(question.facts, is_foreign=is_foreign)
    except UnknownFactError:
        # An optimistic question assumes that an Allow matches and a Deny does not, and any other one the opposite.
        return statement.allow is question.optimistic


def _may_cover(statement: Statement, prefix: str) -> bool:
    """Returns whether the statement may apply to a resource with this prefix. False positives are possible."""
    for pattern in statement.resources:
        literal = _LITERAL_START.match(pattern.text)
        start = literal[0] if literal else ""
        if start.startswith(prefix) or (start != pattern.text and prefix.startswith(start)):
            return True
    return statement.not_resource
