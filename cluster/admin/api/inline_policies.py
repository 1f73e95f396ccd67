"""Messages about inline policies, each of which is part of one user, group or role."""

from typing import Literal

from cluster.admin.api.base import AdminRequest, Name
from cluster.admin.api.iam import PolicyText, PolicyWarnings

HolderKind = Literal["user", "group", "role"]


class GetInlinePolicy(AdminRequest[PolicyText], frozen=True):
    """Returns the document of an inline policy of a user, group or role."""

    route = "GET /inline-policy"
    denied_with = frozenset({"admin:GetPolicy"})
    kind: HolderKind
    name: Name
    policy: Name


class SetInlinePolicy(AdminRequest[PolicyWarnings], frozen=True):
    """Validates a policy document, and creates or replaces an inline policy of a user, group or role."""

    route = "POST /inline-policy/set"
    denied_with = frozenset({"admin:SetPolicy", "admin:AttachPolicy", "admin:AttachGroupPolicy"})
    unlogged = frozenset({"document"})
    kind: HolderKind
    name: Name
    policy: Name
    document: Name


class RemoveInlinePolicy(AdminRequest[None], frozen=True):
    """Removes an inline policy of a user, group or role."""

    route = "POST /inline-policy/remove"
    denied_with = frozenset({"admin:DetachPolicy", "admin:DetachGroupPolicy"})
    kind: HolderKind
    name: Name
    policy: Name
