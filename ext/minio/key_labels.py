"""Keeps the name and the description of a service account as tags of its user, since an access key has no such fields.

The name of a tag includes the time at which its key was created, so that a later key with the same id inherits nothing.
"""

from collections.abc import Mapping

from cluster.admin.api import iam
from cluster.admin.api.base import AdminError
from cluster.admin.api.details import UpdateDetails
from ext.minio.calls import MinioCall

_PREFIX = "minio-key:"
_FIELDS = ("name", "description")
_MAX_ID_LENGTH = 64  # so that the name of a tag stays within its limit


async def read_user_tags(call: MinioCall, user: str = "") -> dict[str, str]:
    """Returns the tags of one user or of all. A caller who may not list users gets none. Raises AdminError."""
    if call.caller.refusal_of(iam.ListUsers):
        return {}
    tags: dict[str, str] = {}
    for listed in await call.run(iam.ListUsers(user)):
        tags |= listed.details.tags
    return tags


def labels_of(key: iam.AccessKeyInfo, tags: Mapping[str, str]) -> dict[str, str]:
    """Returns the name and the description of a key, as the fields of a response."""
    return {field: tags.get(_tag_name(key, field), "") for field in _FIELDS}


async def update_labels(
    call: MinioCall, user: str, access_key: str = "", *, name: str = "", description: str = ""
) -> None:
    """Sets those labels of a key that are not empty, and removes the labels of the user's former keys.

    Labels restrict nothing, so they are dropped if the caller may not store them, or if they exceed the limits of tags.
    Raises AdminError if the store is unavailable.
    """
    given = dict(zip(_FIELDS, map(_printable, (name, description)), strict=True))
    try:
        # The tags are read first, so that those of a key which is being created are not taken for obsolete.
        stored = {tag for tag in await read_user_tags(call, user) if tag.startswith(_PREFIX)}
        if not (stored or name or description):
            return
        keys = [key for key in await call.run(iam.ListAccessKeys()) if key.user == user]
        obsolete = stored - {_tag_name(key, field) for key in keys for field in _FIELDS}
        added: dict[str, str] = {}
        for key in keys:
            if key.access_key == access_key:
                added = {_tag_name(key, field): text for field, text in given.items() if text}
        if added or obsolete:
            removed = tuple(sorted(obsolete))
            await call.run(UpdateDetails("user", user, tags=added, removed_tags=removed))
    except AdminError as error:
        if error.status >= 500:
            raise


def _printable(text: str) -> str:
    """Replaces the characters that a tag cannot hold, such as line breaks, by spaces."""
    return "".join(character if character.isprintable() else " " for character in text)


def _tag_name(key: iam.AccessKeyInfo, field: str) -> str:
    return f"{_PREFIX}{key.access_key[:_MAX_ID_LENGTH]}:{key.created_ms}:{field}"
