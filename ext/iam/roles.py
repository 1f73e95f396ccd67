"""IAM's actions on roles."""

from functools import partial

from cluster.access.records import Role
from cluster.admin.api import roles
from cluster.admin.api.details import EntityDetails, UpdateDetails
from cluster.base.errors import ConfigError
from cluster.base.ids import principal_id, role_principal
from ext.iam.calls import IamAction, IamCall, refuse_removal
from ext.iam.elements import detail_fields, entity_arn, policy_element
from ext.iam.parameters import PAGING
from ext.identity.roles.operations import bind_trust_policy, shown_trust_policy
from s3.protocol.xml import element, nested, timestamp
from s3.query_protocol import QueryError


async def _fields(call: IamCall, role: Role) -> str:
    return (
        element("RoleName", role.name)
        + element("RoleId", principal_id(role_principal(role.name), role.role_id))
        + element("Arn", entity_arn(f"role{role.details.path}{role.name}"))
        + element("CreateDate", timestamp(role.created_ms))
        + policy_element("AssumeRolePolicyDocument", await shown_trust_policy(call.directory, role))
        + element("MaxSessionDuration", role.max_session_seconds)
        + detail_fields(role.details)
    )


async def _trust_policy(call: IamCall, parameter: str) -> str:
    """Returns a valid trust policy. The admin operation checks it again, but has no code for that error."""
    try:
        return (await bind_trust_policy(call.directory, call.given.text(parameter))).document
    except ConfigError as error:
        raise QueryError("MalformedPolicyDocument", str(error)) from None


async def _create(call: IamCall) -> str:
    request = roles.AddRole(
        call.given.name("RoleName"),
        await _trust_policy(call, "AssumeRolePolicyDocument"),
        call.caller.identity.owner,
        call.given.number("MaxSessionDuration", roles.ROLE_SESSION_SECONDS),
        call.given.details() or EntityDetails(),
    )
    await call.run(request)
    return await _get(call)


async def _get(call: IamCall) -> str:
    return nested("Role", await _fields(call, await call.find(Role)))


async def _list(call: IamCall) -> str:
    return await call.list_records("Roles", Role, partial(_fields, call))


async def _update(call: IamCall) -> None:
    role = await call.find(Role)
    description = call.given.optional("Description")
    seconds = call.given.number("MaxSessionDuration", role.max_session_seconds)
    if seconds != role.max_session_seconds:
        await call.run(roles.LimitRoleSessions(role.name, seconds))
    if description is not None:
        await call.run(UpdateDetails("role", role.name, description=description))


async def _describe(call: IamCall) -> str:
    role = await call.find(Role)
    await call.run(UpdateDetails("role", role.name, description=call.given.optional("Description")))
    return await _get(call)


async def _set_trust(call: IamCall) -> None:
    role = await call.find(Role)
    await call.run(roles.SetTrustPolicy(role.name, await _trust_policy(call, "PolicyDocument")))


async def _delete(call: IamCall) -> None:
    role = await call.find(Role)
    refuse_removal(role)
    await call.run(roles.RemoveRole(role.name))


async def _list_instance_profiles(call: IamCall) -> str:
    """There are none, but Terraform asks before it deletes a role."""
    await call.find(Role)
    return call.page("InstanceProfiles", {})


IAM_ROLE_ACTIONS = {
    "CreateRole": IamAction(
        _create,
        (roles.AddRole,),
        "RoleName AssumeRolePolicyDocument MaxSessionDuration Path Description Tags",
    ),
    "GetRole": IamAction(_get, (roles.ListRoles,), "RoleName"),
    "ListRoles": IamAction(_list, (roles.ListRoles,), f"PathPrefix {PAGING}"),
    "UpdateRole": IamAction(
        _update, (roles.LimitRoleSessions, UpdateDetails), "RoleName MaxSessionDuration Description"
    ),
    "UpdateRoleDescription": IamAction(
        _describe, (UpdateDetails, roles.ListRoles), "RoleName Description"
    ),
    "UpdateAssumeRolePolicy": IamAction(
        _set_trust, (roles.SetTrustPolicy,), "RoleName PolicyDocument"
    ),
    "DeleteRole": IamAction(_delete, (roles.RemoveRole,), "RoleName"),
    "ListInstanceProfilesForRole": IamAction(
        _list_instance_profiles, (roles.ListRoles,), f"RoleName {PAGING}"
    ),
}
