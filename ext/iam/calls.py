"""What the handlers of IAM's actions work with: an authorized call, and the entries of the table of actions."""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import attrs
import msgspec

from cluster.access.directory import Directory
from cluster.access.records import Policy, Role, User, UserGroup, register_of
from cluster.access.registers import list_names, read_record
from cluster.admin.api.base import AdminError, AdminRequest
from cluster.admin.encoding import decode_admin_request
from ext.iam.elements import members, page_end
from ext.iam.parameters import IamParameters
from ext.site import S3PortSite, WebCaller
from s3.query_protocol import QueryError

IamEntity = User | UserGroup | Role | Policy
IAM_NOUNS: dict[type, str] = {
    User: "User",
    UserGroup: "Group",
    Role: "Role",
    Policy: "Policy",
}
_DEFAULT_ITEMS = 100
_MAX_ITEMS = 1000
_CODES = {
    400: "InvalidInput",
    403: "AccessDenied",
    404: "NoSuchEntity",
    409: "EntityAlreadyExists",
    503: "ServiceUnavailable",
}


@attrs.frozen
class IamAction:
    """An action of IAM.

    Attributes:
        handler: Returns the elements of the result, or None if it has none.
        needs: The admin operations that the caller must be allowed. They include all that the handler executes, and
            those that return what it shows of the records that it reads itself.
        parameters: The names of those that it supports, separated by spaces.
    """

    handler: Callable[[IamCall], Awaitable[str | None]]
    needs: tuple[type[AdminRequest[Any]], ...]
    parameters: str = ""


@attrs.frozen
class IamCall:
    """A request whose caller is allowed what its action needs. The coroutines raise QueryError, UnavailableError."""

    _site: S3PortSite
    caller: WebCaller
    _action: IamAction
    given: IamParameters

    @property
    def directory(self) -> Directory:
        """The records of the store. Handlers only read them, and make all changes with `run`."""
        return self._site.core.directory

    async def run[T](self, request: AdminRequest[T], *, if_refused: str = "") -> T:
        """Executes an admin operation. `if_refused` is the code of a conflict, to use for its status 400."""
        assert type(request) in self._action.needs
        try:
            # Only decoding checks the limits of the fields, and the storage process would not decode its own request.
            request = decode_admin_request(type(request), msgspec.json.encode(request))
            return await self._site.execute(request, self.caller.admin)
        except AdminError as error:
            if error.status == 400 and if_refused:
                raise QueryError(if_refused, str(error), 409) from error
            code = _CODES.get(error.status, "ServiceFailure")
            raise QueryError(code, str(error), error.status) from error

    async def read[E: IamEntity](self, kind: type[E], name: str) -> E | None:
        """Returns a record, or None if it is missing or belongs to another account."""
        stored = await read_record(self.directory.editor.registers, register_of(kind, name), kind)
        if stored is None:
            return None
        record, _ = stored
        return record if self.is_own(record) else None

    def is_own(self, record: IamEntity) -> bool:
        """Returns whether a record is in the caller's account. Groups and policies belong to no account."""
        return not isinstance(record, User | Role) or record.account == self.caller.identity.owner

    async def find[E: IamEntity](self, kind: type[E]) -> E:
        """Returns the user, group or role that the parameter UserName, GroupName or RoleName names."""
        return await self._find(kind, self.given.name(f"{IAM_NOUNS[kind]}Name"))

    async def find_user_or_caller(self) -> User:
        """Returns the user that UserName names, which by default is the caller."""
        if self.given.optional("UserName") is None and self.caller.identity.user:
            return await self._find(User, self.caller.identity.user)
        return await self.find(User)

    async def _find[E: IamEntity](self, kind: type[E], name: str) -> E:
        if (record := await self.read(kind, name)) is None:
            raise no_such_entity(f"{IAM_NOUNS[kind].lower()}: {name}")
        return record

    async def names[E: IamEntity](self, kind: type[E]) -> list[str]:
        """Lists the names of all records of a kind, in any account."""
        prefix = register_of(kind, "")
        register_names = await list_names(self.directory.editor.registers, prefix)
        return [name.removeprefix(prefix).decode() for name in register_names]

    def has_path(self, record: IamEntity) -> bool:
        """Returns whether the parameter PathPrefix selects a record."""
        return record.details.path.startswith(self.given.optional("PathPrefix") or "/")

    async def list_records[E: IamEntity](
        self, list_name: str, kind: type[E], describe: Callable[[E], Awaitable[str]]
    ) -> str:
        """Returns a page of the records that PathPrefix selects, without those that `describe` leaves empty."""

        async def describe_name(name: str) -> str:
            record = await self.read(kind, name)
            return await describe(record) if record is not None and self.has_path(record) else ""

        return await self.list_lazily(list_name, await self.names(kind), describe_name)

    async def list_lazily(
        self, list_name: str, names: Iterable[str], describe: Callable[[str], Awaitable[str]]
    ) -> str:
        """Returns the page that Marker and MaxItems select. It describes only as many names as the page needs."""
        contents = dict[str, str]()
        marker = self.given.optional("Marker") or ""
        for name in sorted(name for name in names if name > marker):
            if content := await describe(name):
                contents[name] = content
            if len(contents) > self._page_size():
                break
        return self.page(list_name, contents)

    def page(self, list_name: str, contents: dict[str, str]) -> str:
        """Returns the page that Marker and MaxItems select from the contents of a list's members, by their names."""
        names, end = self.select(contents)
        return members(list_name, (contents[name] for name in names)) + end

    def select(self, names: Iterable[str]) -> tuple[list[str], str]:
        """Returns the names of the page that Marker and MaxItems select, and the elements that end that page."""
        marker = self.given.optional("Marker") or ""
        size = self._page_size()
        rest = sorted(name for name in names if name > marker)
        page = rest[:size]
        next_marker = page[-1] if len(rest) > size else None
        return page, page_end(next_marker)

    def _page_size(self) -> int:
        return min(self.given.number("MaxItems", _DEFAULT_ITEMS), _MAX_ITEMS)


def no_such_entity(what: str) -> QueryError:
    """Returns the error for something that does not exist, given as "user: ann"."""
    return QueryError("NoSuchEntity", f"no such {what}", 404)


def refuse_removal(record: User | UserGroup | Role, **parts: object) -> None:
    """Raises DeleteConflict while a record has policies or one of these parts, as AWS does."""
    parts = {"policies": record.policies, "inline_policies": record.inline_policies} | parts
    if left := [name.replace("_", " ") for name, part in parts.items() if part]:
        what = f"{IAM_NOUNS[type(record)].lower()} {record.name}"
        raise QueryError("DeleteConflict", f"{what} still has: {', '.join(left)}", 409)
