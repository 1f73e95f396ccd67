"""IAM's actions on groups and their members."""

from functools import partial

from cluster.access.records import User, UserGroup
from cluster.admin.api import groups, iam
from cluster.admin.api.details import UpdateDetails
from ext.iam.calls import IamAction, IamCall, refuse_removal
from ext.iam.elements import group_fields, user_fields
from ext.iam.parameters import PAGING
from ext.iam.users import update_path
from s3.protocol.xml import nested


async def _create(call: IamCall) -> str:
    await call.run(groups.AddGroup(call.given.name("GroupName"), details=call.given.details()))
    return nested("Group", group_fields(await call.find(UserGroup)))


async def _get(call: IamCall) -> str:
    group = await call.find(UserGroup)

    async def describe(user: User) -> str:
        return user_fields(user) if group.name in user.groups else ""

    return nested("Group", group_fields(group)) + await call.list_records("Users", User, describe)


async def _list(call: IamCall) -> str:
    async def describe(group: UserGroup) -> str:
        return group_fields(group)

    return await call.list_records("Groups", UserGroup, describe)


async def _list_of_user(call: IamCall) -> str:
    async def describe(name: str) -> str:
        group = await call.read(UserGroup, name)
        return "" if group is None else group_fields(group)

    return await call.list_lazily("Groups", (await call.find(User)).groups, describe)


async def _delete(call: IamCall) -> None:
    group = await call.find(UserGroup)
    refuse_removal(group)
    await call.run(groups.RemoveGroup(group.name), if_refused="DeleteConflict")


async def _add_member(call: IamCall) -> None:
    request = groups.AddGroupMember(call.given.name("GroupName"), (await call.find(User)).name)
    await call.run(request, if_refused="LimitExceeded")


async def _remove_member(call: IamCall) -> None:
    user = await call.find(User)
    await call.run(groups.RemoveGroupMember(call.given.name("GroupName"), user.name))


IAM_GROUP_ACTIONS = {
    "CreateGroup": IamAction(_create, (groups.AddGroup,), "GroupName Path"),
    "GetGroup": IamAction(_get, (groups.ListGroups, iam.ListUsers), f"GroupName {PAGING}"),
    "ListGroups": IamAction(_list, (groups.ListGroups,), f"PathPrefix {PAGING}"),
    "ListGroupsForUser": IamAction(_list_of_user, (groups.ListGroups,), f"UserName {PAGING}"),
    "UpdateGroup": IamAction(
        partial(update_path, UserGroup), (UpdateDetails,), "GroupName NewGroupName NewPath"
    ),
    "DeleteGroup": IamAction(_delete, (groups.RemoveGroup,), "GroupName"),
    "AddUserToGroup": IamAction(_add_member, (groups.AddGroupMember,), "GroupName UserName"),
    "RemoveUserFromGroup": IamAction(
        _remove_member, (groups.RemoveGroupMember,), "GroupName UserName"
    ),
}
