"""What the handlers of MinIO's admin protocol work with: an authenticated call, its errors, and the table's entries."""

from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from typing import Any, NamedTuple

import attrs
import msgspec

from cluster.admin.api.base import AdminError, AdminRequest
from cluster.admin.encoding import decode_admin_request
from ext.minio.values import MinioBody
from ext.site import S3PortSite, WebCaller

# Fields that restrict nothing. The Java SDK sends the last two with a new user, and MinIO ignores them.
_DESCRIPTIVE = frozenset({"comment", "description", "name", "newComment", "memberOf", "policyName"})


class MinioError(AdminError):
    """An error with one of MinIO's codes, on which its clients base decisions."""

    def __init__(self, status: int, code: str, message: str) -> None:
        super().__init__(status, message)
        self.code = code


class Missing(NamedTuple):
    """MinIO's error for something that does not exist. Some clients compare the whole message, so it names nothing."""

    code: str
    message: str

    def error(self) -> MinioError:
        """Returns the exception."""
        return MinioError(404, self.code, self.message)


@attrs.frozen
class MinioCall:
    """An authenticated request, with its body in plaintext. All methods raise AdminError."""

    _site: S3PortSite
    caller: WebCaller
    body: bytes
    received: datetime

    async def run[T](self, request: AdminRequest[T], *, if_missing: Missing | None = None) -> T:
        """Executes an admin operation if the caller may. `if_missing` is MinIO's error for its status 404."""
        if refusal := self.caller.refusal_of(type(request)):
            raise AdminError(403, refusal)
        # Only decoding checks the limits of the fields, and the storage process would not decode its own request.
        request = decode_admin_request(type(request), msgspec.json.encode(request))
        try:
            return await self._site.execute(request, self.caller.admin)
        except AdminError as error:
            if error.status == 404 and if_missing:
                raise if_missing.error() from error
            raise

    @property
    def region(self) -> str:
        """The configured region, which may be empty."""
        return self._site.context.region

    async def has_directory(self) -> bool:
        """Returns whether an LDAP directory is connected. Raises UnavailableError."""
        return await self._site.core.directory.ldap_grants() is not None

    def parameters(self, name: str) -> list[str]:
        """Returns the values of a query parameter that are not empty."""
        values = [value for known, value in self.caller.head.parameters if known == name and value]
        if not all(value.isprintable() for value in values):
            raise AdminError(400, f"the parameter {name} is not printable text")
        return values

    def parameter(self, name: str) -> str:
        """Returns the value of a required query parameter."""
        values = self.parameters(name)
        if len(values) != 1:
            raise AdminError(400, f"the parameter {name} must be given once")
        return values[0]

    def decode[T](self, kind: type[T]) -> T:
        """Decodes the body as JSON. An unknown field of a MinioBody must be empty, since it may be a restriction."""
        try:
            decoded = msgspec.json.decode(self.body, type=kind)
            fields = msgspec.json.decode(self.body, type=dict[str, Any])
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise AdminError(400, f"the request is invalid: {error}") from error
        if isinstance(decoded, MinioBody):
            known = _DESCRIPTIVE.union(
                field.encode_name for field in msgspec.structs.fields(decoded)
            )
            for name in sorted(fields.keys() - known):
                if fields[name]:
                    raise AdminError(400, f"the field {name[:64]!r} is not supported: leave it out")
        return decoded


@attrs.frozen
class MinioOperation:
    """An operation of MinIO's admin protocol.

    Attributes:
        route: The method, and the path below /minio/admin/v3/.
        handler: Returns the content of the JSON response, or None for an empty one.
        needs: A caller who may not run this admin operation is refused before the body is read.
        decrypts: The body of the request is encrypted.
        encrypts: The body of the response is encrypted.
        status: That of a success. MinIO's clients accept only the one that they expect.
    """

    route: str
    handler: Callable[[MinioCall], Awaitable[object]]
    needs: type[AdminRequest[Any]]
    decrypts: bool = False
    encrypts: bool = False
    status: int = 200


def minio_time(time_ms: int | None) -> datetime:
    """Returns a time for a response. MinIO gives the beginning of 1970 for "never"."""
    return datetime.fromtimestamp((time_ms or 0) / 1000, UTC)
