"""Messages about the caller of the admin listener. The listener answers them itself, so they are not in the table."""

from typing import Annotated

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse

# A browser sends a custom header to another origin only after a preflight request, which the listener never grants.
CONSOLE_HEADER = "X-Storectl-Console"
_LoggedName = Annotated[str, msgspec.Meta(max_length=128)]


class CallerInfo(AdminResponse, frozen=True):
    """Who a caller is, and what it may do now."""

    name: str
    user: str  # empty for the root key
    account: str
    kind: str  # of the credential: "key", "sign-in", "token" or "derived"
    expires_ms: int | None
    actions: list[str]
    has_quorum: bool  # if not, `actions` has only those that show the health of the cluster
    directories: tuple[str, ...] = ()  # to which its policies limit the listing of some bucket


class GetCaller(AdminRequest[CallerInfo], frozen=True):
    """Returns who the caller is, and which admin actions it may use."""

    route = "GET /caller"
    audience = "authenticated"
    works_without_quorum = True


class StartSession(AdminRequest[CallerInfo], frozen=True):
    """Starts a session of twelve hours, and sets its cookie.

    Give either `user` and `password`, or `access_key` and `secret_key`. With `is_ldap`, the user and the password are
    those of a person of the LDAP directory. A key pair is also accepted as `user` and `password`. Failed attempts are
    limited.
    """

    route = "POST /session"
    audience = "public"
    unlogged = frozenset({"password", "secret_key"})
    user: _LoggedName = ""
    password: str = ""
    access_key: _LoggedName = ""
    secret_key: str = ""
    is_ldap: bool = False


class EndSession(AdminRequest[None], frozen=True):
    """Ends the session of the cookie on all nodes, and removes the cookie."""

    route = "DELETE /session"
    audience = "public"
