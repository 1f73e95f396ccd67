"""Handles the admin operations on roles."""

from cluster.access.directory import Directory
from cluster.access.records import Role, check_policy_size
from cluster.access.roles import BoundTrust
from cluster.admin.api import roles as api
from cluster.admin.handlers.details import shown_details, stored_details
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError
from cluster.base.ids import DEFAULT_ACCOUNT, principal_id, role_principal
from s3.authorization.validation import validate_trust_policy
from s3.policies.conditions import PolicyError
from s3.policies.principals import PrincipalName, named_principals, role_arn, with_removed_as_ids


async def shown_trust_policy(directory: Directory, role: Role) -> str:
    """Returns the trust policy of a role, with ids in the place of principals that have been removed."""
    removed = {
        PrincipalName(account, name): bound
        for account, name, bound in role.trusted_ids
        if await directory.find_id(account, name) != bound
    }
    return with_removed_as_ids(role.trust_policy, removed)


async def bind_trust_policy(directory: Directory, document: str) -> BoundTrust:
    """Validates a trust policy, and looks up the principals that it names. Raises ConfigError."""
    try:
        validate_trust_policy(check_policy_size("of trust", document))
    except PolicyError as error:
        raise ConfigError(f"the trust policy is invalid: {error}") from None
    ids = []
    for name in named_principals(document):
        bound_id = await directory.find_id(*name)
        if bound_id is None:
            raise ConfigError(f"Invalid principal in policy: there is no {name}")
        ids.append((*name, bound_id))
    return BoundTrust(document, tuple(ids))


async def _list(context: AdminContext, _: api.ListRoles) -> list[api.RoleInfo]:
    directory = context.node.directory
    return [
        api.RoleInfo(
            role=role.name,
            id=principal_id(role_principal(role.name), role.role_id),
            account=role.account,
            arn=role_arn(role.account, role.name),
            trust_policy=await shown_trust_policy(directory, role),
            max_session_seconds=role.max_session_seconds,
            policies=role.policies,
            inline_policies=tuple(dict(role.inline_policies)),
            created_ms=role.created_ms,
            details=shown_details(role.details),
        )
        for role in await directory.roles.list()
    ]


async def _add(context: AdminContext, request: api.AddRole) -> None:
    directory = context.node.directory
    await directory.roles.create(
        request.role,
        await bind_trust_policy(directory, request.trust_policy),
        account=request.account or DEFAULT_ACCOUNT,
        max_session_seconds=request.max_session_seconds,
        details=stored_details(request.details),
    )


async def _remove(context: AdminContext, request: api.RemoveRole) -> None:
    await context.node.directory.roles.remove(request.role)


async def _set_trust(context: AdminContext, request: api.SetTrustPolicy) -> None:
    directory = context.node.directory
    await directory.roles.set_trust(
        request.role, await bind_trust_policy(directory, request.trust_policy)
    )


async def _limit(context: AdminContext, request: api.LimitRoleSessions) -> None:
    await context.node.directory.roles.limit_sessions(request.role, request.max_session_seconds)


async def _attach(context: AdminContext, request: api.AttachRolePolicy) -> None:
    await context.node.directory.attach(request.role, request.policy, Role)


async def _detach(context: AdminContext, request: api.DetachRolePolicy) -> None:
    await context.node.directory.detach(request.role, request.policy, Role)


ROLE_OPERATIONS = (
    AdminOperation(api.ListRoles, _list),
    AdminOperation(api.AddRole, _add),
    AdminOperation(api.RemoveRole, _remove),
    AdminOperation(api.SetTrustPolicy, _set_trust),
    AdminOperation(api.LimitRoleSessions, _limit),
    AdminOperation(api.AttachRolePolicy, _attach),
    AdminOperation(api.DetachRolePolicy, _detach),
)
