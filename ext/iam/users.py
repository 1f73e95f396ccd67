"""IAM's actions on users."""

from functools import partial
from typing import Literal

from cluster.access.records import User, UserGroup
from cluster.admin.api import iam
from cluster.admin.api.details import UpdateDetails
from ext.iam.calls import IAM_NOUNS, IamAction, IamCall, refuse_removal
from ext.iam.credentials import keys_of_user
from ext.iam.elements import entity_arn, user_fields
from ext.iam.parameters import PAGING
from s3.protocol.xml import element, nested
from s3.query_protocol import QueryError


async def _create(call: IamCall) -> str:
    name = call.given.name("UserName")
    await call.run(
        iam.AddUser(name, account=call.caller.identity.owner, details=call.given.details())
    )
    return nested("User", user_fields(await call.find(User)))


async def _get(call: IamCall) -> str:
    identity = call.caller.identity
    if call.given.optional("UserName") is None and not identity.user:
        return nested(
            "User", element("UserId", identity.owner_id) + element("Arn", entity_arn("root"))
        )
    return nested("User", user_fields(await call.find_user_or_caller()))


async def _list(call: IamCall) -> str:
    async def describe(user: User) -> str:
        return user_fields(user)

    return await call.list_records("Users", User, describe)


async def update_path(kind: type[User | UserGroup], call: IamCall) -> None:
    """Handles UpdateUser and UpdateGroup."""
    name = (await call.find(kind)).name
    noun: Literal["user", "group"] = "user" if kind is User else "group"
    if call.given.optional(f"New{IAM_NOUNS[kind]}Name") not in {None, name}:
        raise QueryError("InvalidInput", f"storectl cannot rename a {noun}: create a new one")
    await call.run(UpdateDetails(noun, name, path=call.given.optional("NewPath")))


async def _delete(call: IamCall) -> None:
    user = await call.find(User)
    keys = await keys_of_user(call, user)
    refuse_removal(user, groups=user.groups, access_keys=keys, a_password=user.password)
    await call.run(iam.RemoveUser(user.name))


IAM_USER_ACTIONS = {
    "CreateUser": IamAction(_create, (iam.AddUser,), "UserName Path Tags"),
    "GetUser": IamAction(_get, (iam.ListUsers,), "UserName"),
    "ListUsers": IamAction(_list, (iam.ListUsers,), f"PathPrefix {PAGING}"),
    "UpdateUser": IamAction(
        partial(update_path, User), (UpdateDetails,), "UserName NewUserName NewPath"
    ),
    "DeleteUser": IamAction(_delete, (iam.RemoveUser,), "UserName"),
}
