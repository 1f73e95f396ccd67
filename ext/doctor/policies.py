"""Names the stored policies that would be refused if they were written now."""

from collections.abc import Callable, Sequence
from functools import partial

import trio

from cluster.access.directory import WithPolicies
from cluster.admin.api.diagnosis import CheckResult
from cluster.base.errors import ClusterError
from cluster.node.running import Node
from s3.authorization.validation import validate_policy, validate_trust_policy
from s3.buckets.settings import settings_of
from s3.policies.conditions import PolicyError
from s3.policies.language import check_cost

_READ_SECONDS = 10.0
_MAX_FINDINGS = 100
_Checks = dict[str, Callable[[], object]]  # by the description of the policy


async def check_policies(node: Node, actions: Sequence[str]) -> list[CheckResult]:
    """Reads all policies, and reports the first problem of each. `actions` are those that the node checks."""
    offload = node.directory.editor.runtime.offload
    try:
        with trio.fail_after(_READ_SECONDS):
            checks = await _collect(node, actions)
            of_buckets = await _check_buckets(node, actions)
    except ClusterError, trio.TooSlowError:
        return [CheckResult("policies", "warning", "they cannot be read now, and were not checked")]
    problems = await offload(partial(_list_problems, checks)) + of_buckets
    more = len(problems) - _MAX_FINDINGS
    if more > 0:
        problems[_MAX_FINDINGS:] = [f"{more} more will be named when these have been corrected"]
    return [CheckResult("policies", "warning", problem) for problem in problems]


async def _collect(node: Node, actions: Sequence[str]) -> _Checks:
    directory = node.directory
    validate = partial(validate_policy, actions=actions)
    checks: _Checks = {}
    for policy in await directory.policies():
        checks[f"policy {policy.name}"] = partial(validate, policy.document)
    roles = await directory.roles.list()
    holders: dict[str, Sequence[WithPolicies]] = {
        "user": await directory.users(),
        "group": await directory.groups(),
        "role": roles,
    }
    for kind, records in holders.items():
        for holder in records:
            for name, document in holder.inline_policies:
                checks[f"inline policy {name} of {kind} {holder.name}"] = partial(
                    validate, document
                )
    for role in roles:
        checks[f"trust policy of role {role.name}"] = partial(
            validate_trust_policy, role.trust_policy
        )
    for key in await directory.access_keys.list():
        if key.policy:
            checks[f"policy of key {key.key_id}"] = partial(_check_key, key.policy, actions)
    return checks


async def _check_buckets(node: Node, actions: Sequence[str]) -> list[str]:
    """Returns the problems of the bucket policies. It checks each at once, because all might not fit into memory."""
    offload = node.directory.editor.runtime.offload
    problems = []
    async for bucket in node.store.iterate_buckets():
        if document := settings_of(bucket).policy:
            check = partial(validate_policy, document, actions=actions, of_bucket=bucket.name)
            checks: _Checks = {f"policy of bucket {bucket.name}": check}
            problems += await offload(partial(_list_problems, checks))
    return problems


def _check_key(document: str, actions: Sequence[str]) -> None:
    """Includes the cost, because the key's user may have written the policy."""
    statements = validate_policy(document, actions)
    check_cost(statements, with_lists=True)


def _list_problems(checks: _Checks) -> list[str]:
    problems = []
    for subject, check in checks.items():
        try:
            check()
        except PolicyError as error:
            problems.append(f"{subject}: {error}")
    return problems
