"""Reads the parameters of an IAM request, in which a list is spelled `Name.member.1`, `Name.member.2` and so on."""

import re
from collections.abc import Collection, Mapping

from msgspec import UNSET, UnsetType

from cluster.admin.api.details import EntityDetails
from s3.query_protocol import QueryError

PAGING = "Marker MaxItems"
_LISTS = frozenset({"ClientIDList", "TagKeys", "Tags", "ThumbprintList"})
_MEMBER = re.compile(
    r"(?P<list>\w+)\.member\.(?P<number>[1-9][0-9]{0,2})(?:\.(?P<part>Key|Value))?"
)
_NAME = re.compile(r"[!-.0-~]{1,128}")  # wider than new names, to reach all that exist


class IamParameters:
    """The parameters of one request. The methods raise QueryError for one that is missing or invalid."""

    def __init__(self, fields: Mapping[str, str], accepted: Collection[str]) -> None:
        """Raises QueryError for a parameter that is not `accepted`, because it would have no effect."""
        self._texts: dict[str, str] = {}
        self._lists: dict[str, dict[int, dict[str, str]]] = {}
        for field, value in fields.items():
            member = _MEMBER.fullmatch(field)
            name = member["list"] if member else field
            if name not in accepted:
                raise _invalid(f"storectl does not support the parameter {field:.64}")
            if member:
                self._add_member(member, value)
            elif value and name in _LISTS:  # only an empty list is a plain field, without a value
                raise _invalid(f"the parameter {field} is malformed")
            else:
                self._texts[name] = value

    def _add_member(self, field: re.Match[str], value: str) -> None:
        name = field["list"]
        part = field["part"] or ""
        needs_part = name == "Tags"  # the members of the other lists are plain texts
        if name not in _LISTS or bool(part) != needs_part:
            raise _invalid(f"the parameter {field.string} is malformed")
        members = self._lists.setdefault(name, {})
        members.setdefault(int(field["number"]), {})[part] = value

    def optional(self, name: str) -> str | None:
        """Returns the value of a parameter, or None if it is not given."""
        return self._texts.get(name)

    def text(self, name: str) -> str:
        """Returns the value of a required parameter."""
        if not (value := self._texts.get(name)):
            raise _invalid(f"the parameter {name} is missing")
        return value

    def name(self, name: str) -> str:
        """Returns a required parameter that names something."""
        value = self.text(name)
        if not _NAME.fullmatch(value):
            raise _invalid(f"the parameter {name} is not a valid name")
        return value

    def choice(self, name: str, *choices: str, default: str | None = None) -> str:
        """Returns a parameter that has one of a few values. Without a default, it is required."""
        value = self.text(name) if default is None else self._texts.get(name, default)
        if value != default and value not in choices:
            raise _invalid(f"the parameter {name} must be {' or '.join(choices)}")
        return value

    def flag(self, name: str) -> bool:
        """Returns a boolean, which is false by default."""
        return self.choice(name, "true", "false", default="false") == "true"

    def number(self, name: str, default: int) -> int:
        """Returns a positive integer."""
        text = self._texts.get(name, str(default))
        if not re.fullmatch(r"[1-9][0-9]{0,8}", text):
            raise _invalid(f"the parameter {name} must be a positive number")
        return int(text)

    def texts(self, name: str) -> tuple[str, ...]:
        """Returns a list of texts."""
        return tuple(member[""] for _, member in sorted(self._lists.get(name, {}).items()))

    def tags(self) -> dict[str, str]:
        """Returns the list Tags."""
        members = self._lists.get("Tags", {}).values()
        tags = {member.get("Key", ""): member.get("Value", "") for member in members}
        if len(tags) < len(members):
            raise QueryError("InvalidInput", "two tags have the same key")
        return tags

    def details(self) -> EntityDetails | UnsetType:
        """Returns Path, Description and Tags, or UNSET if they have their defaults."""
        details = EntityDetails(
            self._texts.get("Path", "/"), self._texts.get("Description", ""), self.tags()
        )
        return UNSET if details == EntityDetails() else details


def _invalid(message: str) -> QueryError:
    return QueryError("ValidationError", message)
