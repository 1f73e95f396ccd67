"""IAM's actions on managed policies. A policy has one version, which each new default version replaces."""

from cluster.access.records import Policy, Role, User, UserGroup, is_name
from cluster.admin.api import groups, iam, roles
from ext.iam.calls import IAM_NOUNS, IamAction, IamCall, no_such_entity
from ext.iam.elements import derived_id, detail_fields, entity_arn, members, policy_element
from ext.iam.parameters import PAGING
from s3.authorization.validation import validate_policy
from s3.policies.conditions import PolicyError
from s3.policies.language import BUILT_IN
from s3.policies.principals import IAM_ARN
from s3.protocol.xml import element, nested
from s3.query_protocol import QueryError

_OF_AWS = f"{IAM_ARN}aws:policy/"  # the built-in policies take the place of those that AWS manages


def policy_arn(policy: Policy) -> str:
    """Returns the ARN of a policy."""
    if policy.name in BUILT_IN:
        return _OF_AWS + policy.name
    return entity_arn(f"policy{policy.details.path}{policy.name}")


def policy_name_in(call: IamCall) -> str:
    """Returns the name in the parameter PolicyArn."""
    return call.given.text("PolicyArn").rpartition("/")[2]


async def read_policy(call: IamCall, name: str) -> Policy | None:
    """Returns a built-in or a stored policy, or None if there is none."""
    if name in BUILT_IN:
        return Policy(name, BUILT_IN[name])
    return await call.read(Policy, name) if is_name(name) else None


async def find_policy(call: IamCall) -> Policy:
    """Returns the policy that PolicyArn names. Only its exact ARN does, because clients compare ARNs as texts."""
    arn = call.given.text("PolicyArn")
    policy = await read_policy(call, policy_name_in(call))
    if policy is None:
        advice = f". The built-in ones are {', '.join(BUILT_IN)}" if arn.startswith(_OF_AWS) else ""
        raise no_such_entity(f"policy: {arn:.700}{advice}")
    if policy_arn(policy) != arn:
        raise no_such_entity(
            f"policy: {arn:.700}. The ARN of {policy.name} is {policy_arn(policy)}"
        )
    return policy


def given_policy_document(call: IamCall) -> str:
    """Returns a valid PolicyDocument. The admin operation checks it again, but has no code for that error."""
    document = call.given.text("PolicyDocument")
    try:
        validate_policy(document, None)
    except PolicyError as error:
        raise QueryError("MalformedPolicyDocument", str(error)) from None
    return document


def _fields(policy: Policy) -> str:
    return (
        element("PolicyName", policy.name)
        + element("PolicyId", derived_id("ANPA", policy.name))
        + element("Arn", policy_arn(policy))
        + element("DefaultVersionId", f"v{policy.version}")
        + element("IsAttachable", value=True)
        + detail_fields(policy.details)
    )


def _version_fields(policy: Policy) -> str:
    return element("VersionId", f"v{policy.version}") + element("IsDefaultVersion", value=True)


async def _create(call: IamCall) -> str:
    name = call.given.name("PolicyName")
    details = call.given.details()
    await call.run(iam.SetPolicy(name, given_policy_document(call), exists=False, details=details))
    if (policy := await read_policy(call, name)) is None:
        raise no_such_entity(f"policy: {name} has just been removed")
    return nested("Policy", _fields(policy))


async def _get(call: IamCall) -> str:
    return nested("Policy", _fields(await find_policy(call)))


async def _list(call: IamCall) -> str:
    async def describe(name: str) -> str:
        policy = await read_policy(call, name)
        return _fields(policy) if policy is not None and call.has_path(policy) else ""

    if call.given.flag("OnlyAttached"):
        raise QueryError(
            "InvalidInput", "storectl does not support OnlyAttached: use ListEntitiesForPolicy"
        )
    scope = call.given.choice("Scope", "All", "AWS", "Local", default="All")
    names: list[str] = []
    if scope != "AWS":
        names += await call.names(Policy)
    if scope != "Local":
        names += BUILT_IN
    return await call.list_lazily("Policies", names, describe)


async def _delete(call: IamCall) -> None:
    await call.run(iam.RemovePolicy((await find_policy(call)).name), if_refused="DeleteConflict")


async def _list_holders(call: IamCall) -> str:
    policy = await find_policy(call)
    directory = call.directory
    wanted = call.given.choice("EntityFilter", "User", "Group", "Role", default="")
    everyone: list[User | UserGroup | Role] = [
        *await directory.users(),
        *await directory.groups(),
        *await directory.roles.list(),
    ]
    # The three lists share one marker, so they are paged as one, with names such as "User/ann".
    labels = [
        f"{IAM_NOUNS[type(holder)]}/{holder.name}"
        for holder in everyone
        if policy.name in holder.policies and call.is_own(holder) and call.has_path(holder)
    ]
    page, result = call.select(label for label in labels if label.startswith(wanted))
    for noun in ("User", "Group", "Role"):
        names = [label.partition("/")[2] for label in page if label.startswith(noun)]
        result += members(f"Policy{noun}s", (element(f"{noun}Name", name) for name in names))
    return result


async def _create_version(call: IamCall) -> str:
    policy = await find_policy(call)
    if not call.given.flag("SetAsDefault"):
        raise QueryError(
            "InvalidInput", "storectl keeps only the default version of a policy: set SetAsDefault"
        )
    await call.run(iam.SetPolicy(policy.name, given_policy_document(call), exists=True))
    return nested("PolicyVersion", _version_fields(await find_policy(call)))


async def _find_version(call: IamCall) -> Policy:
    policy = await find_policy(call)
    version = call.given.name("VersionId")
    if version != f"v{policy.version}":
        raise no_such_entity(
            f"version: {version}. storectl keeps only the default, v{policy.version}"
        )
    return policy


async def _get_version(call: IamCall) -> str:
    policy = await _find_version(call)
    return nested(
        "PolicyVersion", _version_fields(policy) + policy_element("Document", policy.document)
    )


async def _list_versions(call: IamCall) -> str:
    policy = await find_policy(call)
    return call.page("Versions", {f"v{policy.version}": _version_fields(policy)})


async def _set_default_version(call: IamCall) -> None:
    await _find_version(call)


async def _delete_version(call: IamCall) -> None:
    await _find_version(call)
    raise QueryError("DeleteConflict", "the default version is deleted with its policy", 409)


IAM_POLICY_ACTIONS = {
    "CreatePolicy": IamAction(
        _create, (iam.SetPolicy,), "PolicyName PolicyDocument Path Description Tags"
    ),
    "GetPolicy": IamAction(_get, (iam.ListPolicies,), "PolicyArn"),
    "ListPolicies": IamAction(
        _list, (iam.ListPolicies,), f"Scope OnlyAttached PathPrefix {PAGING}"
    ),
    "DeletePolicy": IamAction(_delete, (iam.RemovePolicy,), "PolicyArn"),
    "ListEntitiesForPolicy": IamAction(
        _list_holders,
        (iam.ListUsers, groups.ListGroups, roles.ListRoles),
        f"PolicyArn EntityFilter PathPrefix {PAGING}",
    ),
    "CreatePolicyVersion": IamAction(
        _create_version, (iam.SetPolicy,), "PolicyArn PolicyDocument SetAsDefault"
    ),
    "GetPolicyVersion": IamAction(_get_version, (iam.GetPolicy,), "PolicyArn VersionId"),
    "ListPolicyVersions": IamAction(_list_versions, (iam.ListPolicies,), f"PolicyArn {PAGING}"),
    "SetDefaultPolicyVersion": IamAction(
        _set_default_version, (iam.SetPolicy,), "PolicyArn VersionId"
    ),
    "DeletePolicyVersion": IamAction(_delete_version, (iam.SetPolicy,), "PolicyArn VersionId"),
}
