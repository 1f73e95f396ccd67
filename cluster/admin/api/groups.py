"""Messages about groups of users."""

import msgspec
from msgspec import UNSET, UnsetType

from cluster.admin.api.base import AdminRequest, AdminResponse, Name
from cluster.admin.api.details import EntityDetails


class GroupInfo(AdminResponse, frozen=True):
    """A group. Its policies apply to its members. While it is disabled, only their Deny statements do."""

    group: str
    disabled: bool
    policies: tuple[str, ...]
    members: tuple[str, ...]
    created_ms: int
    inline_policies: tuple[str, ...] = ()
    details: EntityDetails = msgspec.field(default_factory=EntityDetails)


class ListGroups(AdminRequest[list[GroupInfo]], frozen=True):
    """Lists all groups with their members."""

    route = "GET /groups"


class AddGroup(AdminRequest[None], frozen=True):
    """Creates a group with these policies."""

    route = "POST /group/add"
    group: Name
    policies: tuple[Name, ...] = ()
    details: EntityDetails | UnsetType = UNSET


class RemoveGroup(AdminRequest[None], frozen=True):
    """Removes a group that has no members."""

    route = "POST /group/remove"
    group: Name


class DisableGroup(AdminRequest[None], frozen=True):
    """Suspends what the policies of a group allow. Their Deny statements stay in force."""

    route = "POST /group/disable"
    group: Name


class EnableGroup(AdminRequest[None], frozen=True):
    """Makes the policies of a group apply again."""

    route = "POST /group/enable"
    group: Name


class AddGroupMember(AdminRequest[None], frozen=True):
    """Makes a user a member of a group."""

    route = "POST /group/add-member"
    group: Name
    user: Name


class RemoveGroupMember(AdminRequest[None], frozen=True):
    """Takes a user out of a group."""

    route = "POST /group/remove-member"
    group: Name
    user: Name


class AttachGroupPolicy(AdminRequest[None], frozen=True):
    """Attaches a policy to a group."""

    route = "POST /group/attach"
    group: Name
    policy: Name


class DetachGroupPolicy(AdminRequest[None], frozen=True):
    """Detaches a policy from a group."""

    route = "POST /group/detach"
    group: Name
    policy: Name
