"""Says for operators why `evaluate` has not allowed an action. A caller must never see the result."""

from collections.abc import Iterable

import msgspec

from s3.policies.conditions import Condition
from s3.policies.decision import Decision, Question, evaluate, matches
from s3.policies.language import Grants, Statement, Statements
from s3.policies.patterns import Facts, UnknownFactError

_SOURCE_IP = "aws:sourceip"


class DeniedQuestion(msgspec.Struct, frozen=True):
    """The arguments of a call of `evaluate` that has not allowed its action."""

    question: Question
    own: Grants
    of_bucket: Statements
    is_foreign: bool

    def explain(self) -> str:
        """Names the action, and the statement that has denied it or the policy that lacks an Allow."""
        question = self.question
        resource = f"{question.resource}*" if question.is_prefix else question.resource
        subject = f"{question.action} on {resource}"
        for statement in self._about([self.own.statements, self.of_bucket, *self.own.limits]):
            if not statement.allow and matches(statement, question, self.is_foreign):
                doubt = _describe_unknown(statement.conditions, question.facts)
                return f"{subject} is denied by {statement.origin}{doubt}"
        lack, policies = self._find_lack()
        return f"{lack} {subject}{self._describe_near_miss(policies)}"

    def _find_lack(self) -> tuple[str, list[Statements]]:
        """Returns the beginning of a sentence about the Allow that is missing, and the policies that could have it."""
        own = self.own
        for limit in own.limits:
            if not self._is_allowed_by(Grants(limit)):
                return "the policy of the access key or the session does not allow", [limit]
        if not self.is_foreign:
            return "no policy allows", [own.statements, self.of_bucket]
        if self._is_allowed_by(Grants(own.statements, own.everything)):
            lack = "the resource belongs to another account, and no bucket policy or ACL allows"
            return lack, [self.of_bucket]
        return "no policy of the caller allows", [own.statements]

    def _is_allowed_by(self, grants: Grants) -> bool:
        return evaluate(self.question, grants, Statements(), is_foreign=False) is Decision.ALLOW

    def _describe_near_miss(self, policies: Iterable[Statements]) -> str:
        """Names the first Allow that only a condition has kept from applying, if there is one."""
        question = self.question
        for statement in self._about(policies):
            if not (statement.allow and statement.conditions):
                continue
            if not matches(statement.without_conditions(), question, self.is_foreign):
                continue
            for condition in statement.conditions:
                if doubt := _describe_unknown([condition], question.facts):
                    return f"; {statement.origin} does not apply{doubt}"
                if not condition.applies(question.facts, allow=True):
                    return f"; the condition on {condition.key} in {statement.origin} does not hold"
        return ""

    def _about(self, policies: Iterable[Statements]) -> list[Statement]:
        return [found for policy in policies for found in policy.about(self.question.action)]


def _describe_unknown(conditions: Iterable[Condition], facts: Facts) -> str:
    """Returns a clause that names the first condition key whose value is unknown, or ""."""
    for condition in conditions:
        try:
            condition.holds(facts)
        except UnknownFactError:
            clause = f", because the value of {condition.key} is unknown"
            if condition.key == _SOURCE_IP:
                return f"{clause} behind a proxy that names no client, or that s3.trusted_proxies lacks"
            return clause
    return ""
