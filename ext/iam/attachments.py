"""IAM's actions on the attached and the inline policies of users, groups and roles."""

from typing import Any

import attrs

from cluster.access.directory import WithPolicies
from cluster.access.records import Policy, Role, User, UserGroup
from cluster.admin.api import groups, iam, inline_policies as inline, roles
from cluster.admin.api.base import AdminRequest
from ext.iam.calls import IAM_NOUNS, IamAction, IamCall
from ext.iam.elements import policy_element
from ext.iam.parameters import PAGING
from ext.iam.policies import (
    find_policy,
    given_policy_document,
    policy_arn,
    policy_name_in,
    read_policy,
)
from s3.protocol.xml import element, text


@attrs.frozen
class _Holders:
    """Handles the actions for one kind of holder, with the admin operations that it has for them."""

    _kind: type[WithPolicies]
    _name: inline.HolderKind
    _listing: type[AdminRequest[Any]]
    _attach: type[iam.AttachPolicy | groups.AttachGroupPolicy | roles.AttachRolePolicy]
    _detach: type[iam.DetachPolicy | groups.DetachGroupPolicy | roles.DetachRolePolicy]

    def actions(self) -> dict[str, IamAction]:
        noun = IAM_NOUNS[self._kind]
        attached = f"{noun}Name PolicyArn"
        own = f"{noun}Name PolicyName"
        listing = (self._listing,)
        paging = f"{noun}Name {PAGING}"
        return {
            f"Attach{noun}Policy": IamAction(self._add, (self._attach,), attached),
            f"Detach{noun}Policy": IamAction(self._remove, (self._detach,), attached),
            f"ListAttached{noun}Policies": IamAction(self._list, listing, f"{paging} PathPrefix"),
            f"Put{noun}Policy": IamAction(
                self._put_inline, (inline.SetInlinePolicy,), f"{own} PolicyDocument"
            ),
            f"Get{noun}Policy": IamAction(self._get_inline, (inline.GetInlinePolicy,), own),
            f"Delete{noun}Policy": IamAction(
                self._delete_inline, (inline.RemoveInlinePolicy,), own
            ),
            f"List{noun}Policies": IamAction(self._list_inline, listing, paging),
        }

    async def _add(self, call: IamCall) -> None:
        holder = await call.find(self._kind)
        policy = await find_policy(call)
        await call.run(self._attach(holder.name, policy.name), if_refused="LimitExceeded")

    async def _remove(self, call: IamCall) -> None:
        holder = await call.find(self._kind)
        name = policy_name_in(call)
        if await read_policy(call, name) is not None:  # one that is missing can be detached, too
            await find_policy(call)
        await call.run(self._detach(holder.name, name))

    async def _list(self, call: IamCall) -> str:
        async def describe(name: str) -> str:
            policy = await read_policy(call, name) or Policy(name, "")
            fields = element("PolicyName", name) + element("PolicyArn", policy_arn(policy))
            return fields if call.has_path(policy) else ""

        holder = await call.find(self._kind)
        return await call.list_lazily("AttachedPolicies", holder.policies, describe)

    async def _find_inline(self, call: IamCall) -> tuple[inline.HolderKind, str, str]:
        return self._name, (await call.find(self._kind)).name, call.given.name("PolicyName")

    async def _put_inline(self, call: IamCall) -> None:
        await call.run(
            inline.SetInlinePolicy(*await self._find_inline(call), given_policy_document(call))
        )

    async def _get_inline(self, call: IamCall) -> str:
        request = inline.GetInlinePolicy(*await self._find_inline(call))
        return (
            element(f"{IAM_NOUNS[self._kind]}Name", request.name)
            + element("PolicyName", request.policy)
            + policy_element("PolicyDocument", (await call.run(request)).document)
        )

    async def _delete_inline(self, call: IamCall) -> None:
        await call.run(inline.RemoveInlinePolicy(*await self._find_inline(call)))

    async def _list_inline(self, call: IamCall) -> str:
        holder = await call.find(self._kind)
        return call.page("PolicyNames", {name: text(name) for name, _ in holder.inline_policies})


IAM_ATTACHMENT_ACTIONS = {
    **_Holders(User, "user", iam.ListUsers, iam.AttachPolicy, iam.DetachPolicy).actions(),
    **_Holders(
        UserGroup, "group", groups.ListGroups, groups.AttachGroupPolicy, groups.DetachGroupPolicy
    ).actions(),
    **_Holders(
        Role, "role", roles.ListRoles, roles.AttachRolePolicy, roles.DetachRolePolicy
    ).actions(),
}
