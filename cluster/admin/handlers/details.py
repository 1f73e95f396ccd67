"""Handles the paths, descriptions and tags of users, groups, roles and policies."""

from collections.abc import Mapping

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from cluster.access.records import (
    BUILT_IN_POLICIES,
    NO_DETAILS,
    Details,
    Policy,
    Role,
    User,
    UserGroup,
    register_of,
)
from cluster.admin.api.details import MAX_DETAIL_TAGS, EntityDetails, UpdateDetails
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError

_Described = User | UserGroup | Role | Policy
_KINDS: Mapping[str, type[_Described]] = {
    "user": User,
    "group": UserGroup,
    "role": Role,
    "policy": Policy,
}


def shown_details(details: Details) -> EntityDetails:
    """Returns stored details as a response has them."""
    return EntityDetails(details.path, details.description, dict(details.tags))


def stored_details(given: EntityDetails | UnsetType) -> Details:
    """Returns the details of a request as a record has them. Raises ConfigError if they are invalid."""
    if given is UNSET:
        return NO_DETAILS
    if len(given.tags) > MAX_DETAIL_TAGS:
        raise ConfigError(f"at most {MAX_DETAIL_TAGS} tags")
    texts = (given.path, "".join(given.description.split()), *given.tags, *given.tags.values())
    if not all(map(str.isprintable, texts)):
        raise ConfigError("a path, a description or a tag must be printable text")
    return Details(given.path, given.description, tuple(sorted(given.tags.items())))


async def _change(context: AdminContext, request: UpdateDetails) -> None:
    def changed(record: _Described) -> _Described:
        old = record.details
        removed = set(request.removed_tags)
        new = EntityDetails(
            request.path or old.path,
            old.description if request.description is None else request.description,
            {key: value for key, value in old.tags if key not in removed} | request.tags,
        )
        return replace(record, details=stored_details(new))

    kind = _KINDS[request.kind]
    if kind is Policy and request.name in BUILT_IN_POLICIES:
        raise ConfigError(f"policy {request.name} is built in")
    await context.node.directory.editor.change(register_of(kind, request.name), kind, changed)


DETAIL_OPERATIONS = (AdminOperation(UpdateDetails, _change),)
