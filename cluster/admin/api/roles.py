"""Messages about roles, whose policies apply to the sessions of those who assume them."""

from typing import Annotated

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse, Name
from cluster.admin.api.details import EntityDetails

ROLE_SESSION_SECONDS = 3600
SessionLimit = Annotated[int, msgspec.Meta(ge=ROLE_SESSION_SECONDS, le=12 * 3600)]


class RoleInfo(AdminResponse, frozen=True):
    """A role. Its trust policy shows a principal that has been removed by its id."""

    role: str
    id: str  # the value of aws:userid in policies
    account: str
    arn: str
    trust_policy: str
    max_session_seconds: int
    policies: tuple[str, ...]
    inline_policies: tuple[str, ...]
    created_ms: int
    details: EntityDetails


class ListRoles(AdminRequest[list[RoleInfo]], frozen=True):
    """Lists the roles of all accounts."""

    route = "GET /roles"


class AddRole(AdminRequest[None], frozen=True):
    """Creates a role without policies, by default in the root account. Its trust policy says who may assume it."""

    route = "POST /role/add"
    denied_with = frozenset({"admin:AddUser", "admin:CreateAccessKey"})
    unlogged = frozenset({"trust_policy"})
    role: Name
    trust_policy: Name
    account: str = ""
    max_session_seconds: SessionLimit = ROLE_SESSION_SECONDS
    details: EntityDetails = msgspec.field(default_factory=EntityDetails)


class RemoveRole(AdminRequest[None], frozen=True):
    """Removes a role, and ends its sessions."""

    route = "POST /role/remove"
    role: Name


class SetTrustPolicy(AdminRequest[None], frozen=True):
    """Replaces the trust policy of a role. Any change ends the role's sessions."""

    route = "POST /role/trust"
    denied_with = frozenset({"admin:CreateAccessKey", "admin:AttachPolicy"})
    unlogged = frozenset({"trust_policy"})
    role: Name
    trust_policy: Name


class LimitRoleSessions(AdminRequest[None], frozen=True):
    """Sets the longest duration of the new sessions of a role."""

    route = "POST /role/limit"
    role: Name
    max_session_seconds: SessionLimit


class AttachRolePolicy(AdminRequest[None], frozen=True):
    """Attaches a policy to a role."""

    route = "POST /role/attach"
    denied_with = frozenset({"admin:AttachPolicy"})
    role: Name
    policy: Name


class DetachRolePolicy(AdminRequest[None], frozen=True):
    """Detaches a policy from a role."""

    route = "POST /role/detach"
    denied_with = frozenset({"admin:DetachPolicy"})
    role: Name
    policy: Name
