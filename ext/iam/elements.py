"""Writes the ARNs and the XML elements that several of IAM's responses share."""

import base64
import hashlib
from collections.abc import Iterable
from urllib.parse import quote

from cluster.access.records import Details, User, UserGroup
from cluster.base.ids import principal_id
from s3.policies.principals import IAM_ARN, ROOT_ACCOUNT_NUMBER
from s3.protocol.xml import element, timestamp


def entity_arn(resource: str) -> str:
    """Returns the ARN of a resource such as "user/ann". Terraform refuses one without a number as its account."""
    return f"{IAM_ARN}{ROOT_ACCOUNT_NUMBER}:{resource}"


def derived_id(prefix: str, *parts: object) -> str:
    """Returns an id in the form of AWS for a group or a policy, which have no id of their own."""
    digest = hashlib.sha256(" ".join(map(str, parts)).encode()).digest()
    return prefix + base64.b32encode(digest).decode()[:17]


def members(name: str, contents: Iterable[str]) -> str:
    """Returns a list, given the content of each member in XML."""
    elements = "".join(f"<member>{content}</member>" for content in contents)
    return f"<{name}>{elements}</{name}>"


def page_end(marker: str | None) -> str:
    """Returns the elements that say where the next page begins, if there is one."""
    return element("IsTruncated", marker is not None) + element("Marker", marker)


def policy_element(name: str, document: str) -> str:
    """Returns a policy document, which IAM sends in percent-encoding."""
    return element(name, quote(document, safe=""))


def tag_fields(tags: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Returns the content of each tag, by its key."""
    return {key: element("Key", key) + element("Value", value) for key, value in tags}


def detail_fields(details: Details) -> str:
    """Returns the path, and the description and the tags if there are any."""
    fields = element("Path", details.path) + element("Description", details.description or None)
    if details.tags:
        fields += members("Tags", tag_fields(details.tags).values())
    return fields


def user_fields(user: User) -> str:
    """Returns the content of a User."""
    return (
        element("UserName", user.name)
        + element("UserId", principal_id(user.name, user.user_id))
        + element("Arn", entity_arn(f"user{user.details.path}{user.name}"))
        + element("CreateDate", timestamp(user.created_ms))
        + detail_fields(user.details)
    )


def group_fields(group: UserGroup) -> str:
    """Returns the content of a Group."""
    return (
        element("GroupName", group.name)
        + element("GroupId", derived_id("AGPA", group.name, group.created_ms))
        + element("Arn", entity_arn(f"group{group.details.path}{group.name}"))
        + element("CreateDate", timestamp(group.created_ms))
        + element("Path", group.details.path)
    )
