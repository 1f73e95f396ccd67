"""Messages about the paths, descriptions and tags of users, groups, roles and policies. They grant nothing."""

from typing import Annotated, Literal

import msgspec

from cluster.admin.api.base import AdminRequest, Name

MAX_DETAIL_TAGS = 50
# The limits are those of AWS ("IAM and AWS STS quotas", IAM User Guide).
EntityPath = Annotated[str, msgspec.Meta(max_length=512, pattern=r"^/([!-~]+/)?$")]
EntityDescription = Annotated[str, msgspec.Meta(max_length=1000)]
EntityTags = dict[
    Annotated[str, msgspec.Meta(min_length=1, max_length=128)],
    Annotated[str, msgspec.Meta(max_length=256)],
]


class EntityDetails(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The path, the description and the tags of a user, a group, a role or a policy."""

    path: EntityPath = "/"
    description: EntityDescription = ""
    tags: EntityTags = {}


class UpdateDetails(AdminRequest[None], frozen=True):
    """Changes the path or the description of a user, group, role or policy, and adds or removes tags."""

    route = "POST /details/update"
    kind: Literal["user", "group", "role", "policy"]
    name: Name
    path: EntityPath | None = None
    description: EntityDescription | None = None
    tags: EntityTags = msgspec.field(default_factory=dict)
    removed_tags: tuple[str, ...] = ()
