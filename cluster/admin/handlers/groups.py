"""Handles the operations on groups of users."""

from collections import defaultdict

from cluster.access.records import UserGroup
from cluster.admin.api import groups as api
from cluster.admin.handlers.details import shown_details, stored_details
from cluster.admin.service import AdminContext, AdminOperation


async def _list(context: AdminContext, _: api.ListGroups) -> list[api.GroupInfo]:
    members: defaultdict[str, list[str]] = defaultdict(list)
    for user in await context.node.directory.users():
        for name in user.groups:
            members[name].append(user.name)
    return [
        api.GroupInfo(
            group.name,
            group.disabled,
            group.policies,
            tuple(members[group.name]),
            group.created_ms,
            tuple(dict(group.inline_policies)),
            shown_details(group.details),
        )
        for group in await context.node.directory.groups()
    ]


async def _add(context: AdminContext, request: api.AddGroup) -> None:
    await context.node.directory.add_group(
        request.group, request.policies, stored_details(request.details)
    )


async def _remove(context: AdminContext, request: api.RemoveGroup) -> None:
    await context.node.directory.remove_group(request.group)


async def _switch(context: AdminContext, request: api.DisableGroup | api.EnableGroup) -> None:
    disabled = isinstance(request, api.DisableGroup)
    await context.node.directory.set_group_disabled(request.group, disabled=disabled)


async def _add_member(context: AdminContext, request: api.AddGroupMember) -> None:
    await context.node.directory.add_member(request.group, request.user)


async def _remove_member(context: AdminContext, request: api.RemoveGroupMember) -> None:
    await context.node.directory.remove_member(request.group, request.user)


async def _attach(context: AdminContext, request: api.AttachGroupPolicy) -> None:
    await context.node.directory.attach(request.group, request.policy, UserGroup)


async def _detach(context: AdminContext, request: api.DetachGroupPolicy) -> None:
    await context.node.directory.detach(request.group, request.policy, UserGroup)


GROUP_OPERATIONS = (
    AdminOperation(api.ListGroups, _list),
    AdminOperation(api.AddGroup, _add),
    AdminOperation(api.RemoveGroup, _remove),
    AdminOperation(api.DisableGroup, _switch),
    AdminOperation(api.EnableGroup, _switch),
    AdminOperation(api.AddGroupMember, _add_member),
    AdminOperation(api.RemoveGroupMember, _remove_member),
    AdminOperation(api.AttachGroupPolicy, _attach),
    AdminOperation(api.DetachGroupPolicy, _detach),
)
