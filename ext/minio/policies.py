"""Handles `mc admin policy`."""

import json
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any

from cluster.access.records import is_name
from cluster.admin.api import groups, iam
from cluster.admin.api.base import AdminError, Name
from ext.minio.calls import MinioCall, MinioError, MinioOperation, Missing
from ext.minio.conditions import with_minio_operators
from ext.minio.names import migrated_policy_name, user_name_for
from ext.minio.originals import encode_with_original, find_original, without_original
from ext.minio.translation import is_shared_policy, translate_policy
from ext.minio.users import find_group, find_user, minio_user_names
from ext.minio.values import MinioBody
from s3.policies.conditions import PolicyError
from s3.policies.language import BUILT_IN, allow_everywhere

_Json = dict[str, Any]
_NO_SUCH_POLICY = Missing(
    "XMinioAdminNoSuchPolicy",
    "The canned policy does not exist. (Specified canned policy does not exist)",
)
_LIST_FIELDS = frozenset({"Action", "NotAction", "Resource", "NotResource"})
# MinIO has this policy from the start. Here it is stored when it is first attached, since its name is not reserved.
_DIAGNOSTICS = "diagnostics"
_DIAGNOSTICS_DOCUMENT = allow_everywhere("admin:GetClusterStatus", "admin:GetMetrics")


class _Association(MinioBody, frozen=True):
    policies: list[Name]
    user: str = ""
    group: str = ""


class _Entities:
    """Describes who holds which policies, in MinIO's form. `minio_names` has MinIO's name for each user."""

    def __init__(
        self,
        users: Sequence[iam.UserInfo],
        all_groups: Sequence[groups.GroupInfo],
        minio_names: Mapping[str, str],
    ) -> None:
        self._users = users
        self._groups = {group.group: group for group in all_groups if group.policies}
        self._minio_names = minio_names

    def map_users(self, names: Sequence[str]) -> list[object]:
        """Returns the policies of these users, and those of their groups."""
        return [
            {
                "user": self._minio_names[user.user],
                "policies": user.policies or None,
                "memberOfMappings": self.map_groups(user.groups),
            }
            for user in self._users
            if self._minio_names[user.user] in names
        ]

    def map_groups(self, names: Iterable[str]) -> list[object]:
        """Returns the policies of those of these groups that have any."""
        return [
            {"group": name, "policies": self._groups[name].policies}
            for name in names
            if name in self._groups
        ]

    def map_policies(self, policies: Iterable[str]) -> list[object]:
        """Returns the holders of those of these policies that have any."""
        mappings: list[object] = []
        for policy in sorted(policies):
            users = [
                self._minio_names[user.user] for user in self._users if policy in user.policies
            ]
            holding = [name for name, group in self._groups.items() if policy in group.policies]
            if users or holding:
                mappings.append(
                    {"policy": policy, "users": users or None, "groups": holding or None}
                )
        return mappings


def accept_policy(document: _Json, *, for_ldap: bool, is_shared: bool = False) -> str:
    """Returns our form of a policy of MinIO. Raises AdminError (400) unless it can keep its whole meaning.

    See translate_policy for the arguments.
    """
    try:
        translated = translate_policy(document, for_ldap=for_ldap, is_shared=is_shared)
    except PolicyError as error:
        raise MinioError(
            400, "XMinioMalformedIAMPolicy", f"the policy is invalid: {error}"
        ) from error
    if translated.idle:
        raise MinioError(400, "XMinioMalformedIAMPolicy", " ".join(translated.idle))
    if translated.losses:
        advice = "Change the policy, or use `storectl policy set`"
        raise MinioError(400, "XMinioMalformedIAMPolicy", " ".join([*translated.losses, advice]))
    return encode_with_original(translated.document, document)


def show_policy(text: str, *, for_ldap: bool = False, is_shared: bool = False) -> _Json:
    """Returns a stored policy for a client of MinIO, as it was given to `accept_policy` with the same arguments.

    A policy that was written in another way has no such original, and is shown with MinIO's operators.
    """

    def translate(original: _Json) -> _Json:
        translated = translate_policy(original, for_ldap=for_ldap, is_shared=is_shared)
        if translated.idle:
            raise PolicyError("the original is forged, since it would not have been accepted")
        return translated.document

    stored = json.loads(text)
    if original := find_original(stored, translate):
        return original | {"Statement": list(map(_with_lists, _listed(original.get("Statement"))))}
    return with_minio_operators(without_original(stored))


def _with_lists(statement: _Json) -> _Json:
    """Returns a statement as MinIO does, which gives a list wherever one was allowed."""
    shown = dict(statement)
    for name in _LIST_FIELDS & statement.keys():
        shown[name] = _listed(statement[name])
    if condition := statement.get("Condition"):
        shown["Condition"] = {
            operator: {key: _listed(values) for key, values in comparisons.items()}
            for operator, comparisons in condition.items()
        }
    return shown


def _listed(value: object) -> list[Any]:
    if value is None:
        return []
    return value if isinstance(value, list) else [value]


async def _set_policy(call: MinioCall) -> None:
    document = call.decode(dict[str, Any])
    if not document.get("Statement"):
        raise AdminError(400, "the policy has no statement")
    if (name := call.parameter("name")) in BUILT_IN:
        raise AdminError(400, f"policy {name} is built in: give yours another name")
    # Anybody may get the policy later, also the people of a directory that is not connected yet.
    has_directory = await call.has_directory()
    text = accept_policy(document, for_ldap=has_directory, is_shared=True)
    if has_directory:
        await _refuse_stale_copy(call, name, document)
    await call.run(iam.SetPolicy(name, text))


async def _refuse_stale_copy(call: MinioCall, name: str, document: object) -> None:
    """Refuses to change a policy of which the people of the directory hold a copy, which no change would reach."""
    copy = f"{name}-ldap"
    if not {name, copy} <= {listed.policy for listed in await call.run(iam.ListPolicies())}:
        return
    stored = without_original(json.loads((await call.run(iam.GetPolicy(copy))).document))
    wanted = translate_policy(document, for_ldap=True).document
    if "ldap:" in json.dumps(stored) and not is_shared_policy(stored) and stored != wanted:
        raise AdminError(
            400,
            f"policy {copy} may be a copy of this policy for the directory, and would stay as it is: create {copy} "
            f"again first. If it is a copy, use this file for both, and then attach {name} in its place",
        )


async def _remove_policy(call: MinioCall) -> None:
    """Also succeeds if there is no such policy, as on MinIO."""
    name = call.parameter("name")
    try:
        await call.run(iam.RemovePolicy(name))
    except AdminError as error:
        if error.status == 400 and is_name(name) and name not in BUILT_IN:
            message = f"The policy cannot be removed, as it is in use ({error})"
            raise MinioError(400, "XMinioIAMPolicyInUse", message) from error
        if error.status != 404:
            raise


async def _read_policy(call: MinioCall, name: str, *, to_attach: bool = False) -> object:
    try:
        policy = await call.run(iam.GetPolicy(name), if_missing=_NO_SUCH_POLICY)
    except MinioError as error:
        if name != _DIAGNOSTICS or error.code != _NO_SUCH_POLICY.code:
            raise
        if to_attach:
            await call.run(iam.SetPolicy(name, _DIAGNOSTICS_DOCUMENT))
        return json.loads(_DIAGNOSTICS_DOCUMENT)
    return show_policy(policy.document, is_shared=True)


async def _get_policy(call: MinioCall) -> object:
    name = call.parameter("name")
    document = await _read_policy(call, name)
    return {"PolicyName": name, "Policy": document} if call.parameters("v") == ["2"] else document


async def _list_policies(call: MinioCall) -> object:
    names = {_DIAGNOSTICS, *(listed.policy for listed in await call.run(iam.ListPolicies()))}
    return {name: await _read_policy(call, name) for name in sorted(names)}


async def _associate(call: MinioCall, *, attaches: bool) -> object:
    change = call.decode(_Association)
    held = await _held_policies(call, change)
    named = _resolve_names(change.policies, held)
    changed = sorted(named - held if attaches else named & held)
    if not changed:
        raise MinioError(
            400,
            "XMinioAdminPolicyChangeAlreadyApplied",
            "The specified policy change is already in effect. (Specified policy update has no net effect)",
        )
    if attaches:
        await _change_policies(call, change, attached=changed, detached=())
        return {"policiesAttached": changed}
    await _change_policies(call, change, attached=(), detached=changed)
    return {"policiesDetached": changed}


async def _replace_policies(call: MinioCall) -> None:
    """Handles `mc admin policy set`, which older versions of mc have."""
    name = call.parameter("userOrGroup")
    named = {policy.strip() for text in call.parameters("policyName") for policy in text.split(",")}
    is_group = call.parameter("isGroup").lower() == "true"
    holder = _Association([], group=name) if is_group else _Association([], user=name)
    held = await _held_policies(call, holder)
    named = _resolve_names(named, held)
    await _change_policies(call, holder, sorted(named - held), sorted(held - named))


def _resolve_names(names: Iterable[str], held: set[str]) -> set[str]:
    """Lets the name of a built-in policy stand for its migrated form, if that is held.

    Otherwise a script that was written for MinIO would fail to revoke it, and mc would report success.
    """
    resolved: set[str] = set()
    for name in names:
        forms = {name, migrated_policy_name(name)} if name in BUILT_IN else {name}
        resolved |= (forms & held) or {name}
    return resolved


async def _held_policies(call: MinioCall, holder: _Association) -> set[str]:
    if bool(holder.user) == bool(holder.group):
        raise AdminError(400, "name either a user or a group")
    if holder.user:
        user = await find_user(call, holder.user)
        return set(user.policies)
    group = await find_group(call, holder.group)
    return set(group.policies)


async def _change_policies(
    call: MinioCall, holder: _Association, attached: Sequence[str], detached: Sequence[str]
) -> None:
    """Attaches before it detaches, so that no Deny lapses. If a policy is missing, it changes nothing."""
    for name in attached:
        await _read_policy(call, name, to_attach=True)
    subject = holder.group or user_name_for(holder.user)
    attach = iam.AttachPolicy if holder.user else groups.AttachGroupPolicy
    detach = iam.DetachPolicy if holder.user else groups.DetachGroupPolicy
    for name in attached:
        await call.run(attach(subject, name))
    for name in detached:
        await call.run(detach(subject, name))


async def _list_entities(call: MinioCall) -> object:
    """Returns the policies of the named users and groups, and the holders of the named policies or of all."""
    users = await call.run(iam.ListUsers())
    all_groups = await call.run(groups.ListGroups())
    names = await minio_user_names(call)
    of_users = call.parameters("user")
    of_groups = call.parameters("group")
    policies = call.parameters("policy")
    if not (of_users or of_groups or policies):
        policies = [listed.policy for listed in await call.run(iam.ListPolicies())]
    entities = _Entities(users, all_groups, names)
    return {
        "timestamp": call.received,
        "userMappings": entities.map_users(of_users),
        "groupMappings": entities.map_groups(of_groups),
        "policyMappings": entities.map_policies(policies),
    }


_ENCRYPTED: dict[str, Any] = {"decrypts": True, "encrypts": True}
MINIO_POLICY_OPERATIONS = (
    MinioOperation("PUT add-canned-policy", _set_policy, iam.SetPolicy),
    MinioOperation("DELETE remove-canned-policy", _remove_policy, iam.RemovePolicy),
    MinioOperation("GET info-canned-policy", _get_policy, iam.GetPolicy),
    MinioOperation("GET list-canned-policies", _list_policies, iam.ListPolicies),
    MinioOperation(
        "POST idp/builtin/policy/attach",
        partial(_associate, attaches=True),
        iam.ListUsers,
        **_ENCRYPTED,
    ),
    MinioOperation(
        "POST idp/builtin/policy/detach",
        partial(_associate, attaches=False),
        iam.ListUsers,
        **_ENCRYPTED,
    ),
    MinioOperation("PUT set-user-or-group-policy", _replace_policies, iam.ListUsers),
    MinioOperation("GET idp/builtin/policy-entities", _list_entities, iam.ListUsers, encrypts=True),
)
