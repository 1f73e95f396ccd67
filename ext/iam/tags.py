"""IAM's actions on the tags of users, roles and policies."""

from typing import Any, Literal

import attrs

from cluster.access.records import Policy, Role, User
from cluster.admin.api import iam, roles
from cluster.admin.api.base import AdminRequest
from cluster.admin.api.details import UpdateDetails
from ext.iam.calls import IAM_NOUNS, IamAction, IamCall, IamEntity
from ext.iam.elements import tag_fields
from ext.iam.parameters import PAGING
from ext.iam.policies import find_policy


@attrs.frozen
class _Tagged:
    """Handles the actions for one kind of record, which `_listing` returns with its tags."""

    _kind: type[User | Role | Policy]
    _name: Literal["user", "role", "policy"]
    _listing: type[AdminRequest[Any]]

    def actions(self) -> dict[str, IamAction]:
        noun = IAM_NOUNS[self._kind]
        subject = "PolicyArn" if self._kind is Policy else f"{noun}Name"
        return {
            f"Tag{noun}": IamAction(self._change, (UpdateDetails,), f"{subject} Tags"),
            f"Untag{noun}": IamAction(self._change, (UpdateDetails,), f"{subject} TagKeys"),
            f"List{noun}Tags": IamAction(self._list, (self._listing,), f"{subject} {PAGING}"),
        }

    async def _find(self, call: IamCall) -> IamEntity:
        if self._kind is Policy:
            return await find_policy(call)
        return await call.find(self._kind)

    async def _change(self, call: IamCall) -> None:
        name = (await self._find(call)).name
        given = call.given
        await call.run(
            UpdateDetails(self._name, name, tags=given.tags(), removed_tags=given.texts("TagKeys"))
        )

    async def _list(self, call: IamCall) -> str:
        return call.page("Tags", tag_fields((await self._find(call)).details.tags))


IAM_TAG_ACTIONS = {
    **_Tagged(User, "user", iam.ListUsers).actions(),
    **_Tagged(Role, "role", roles.ListRoles).actions(),
    **_Tagged(Policy, "policy", iam.ListPolicies).actions(),
}
