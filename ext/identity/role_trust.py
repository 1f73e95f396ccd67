"""Decides again whether the caller who has assumed a role may do so, whenever its records are read again (ADR 40)."""

from cluster.access.records import Role
from cluster.access.resolve import Holder
from cluster.access.session_tokens import RoleOrigin, WebOrigin
from cluster.base.access_clock import PossibleTime
from cluster.base.ids import principal_id
from ext.identity.credentials import identity_of
from s3.authorization.roles import RoleRequest, TrustingRole, denies_web_identity, trusts_caller
from s3.policies.principals import PrincipalName, role_arn
from s3.policies.trust import parse_trust_policy


def trusting_role(role: Role) -> TrustingRole:
    """Returns a role with its parsed trust policy."""
    ids = tuple((PrincipalName(account, name), bound) for account, name, bound in role.trusted_ids)
    return TrustingRole(
        arn=role_arn(role.account, role.name),
        account_id=principal_id(role.account, role.account_id),
        trust=parse_trust_policy(role.trust_policy, ids),
    )


def has_lost_role(holder: Holder) -> bool:
    """Returns whether the caller's current policies and groups would refuse the request that has assumed a role.

    It is False for the holder of anything but a role.
    """
    origin = holder.origin
    if holder.assumed is None or not isinstance(origin, RoleOrigin) or origin.assumption is None:
        return False
    record, caller = holder.assumed
    role = trusting_role(record)
    assumption = origin.assumption
    request = RoleRequest(
        arn=role.arn,
        session_name=origin.session_name,
        external_id=assumption.external_id,
        remote=assumption.remote,
        is_secure=assumption.is_secure,
        now=PossibleTime.exactly(assumption.time_ms / 1000),
    )
    if isinstance(caller.origin, WebOrigin):  # neither its claims nor the trust can have changed
        return denies_web_identity(role, identity_of(caller), request)
    return not trusts_caller(role, identity_of(caller), request)
