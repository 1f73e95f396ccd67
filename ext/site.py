"""What the routes of an extension get from the admin listener, and what its paths get from the S3 port."""

from collections.abc import Awaitable, Callable
from random import Random
from typing import TYPE_CHECKING, Any, Protocol

import attrs
import trio

from cluster.admin.api.base import AdminCaller, AdminError, AdminRequest
from cluster.admin.service import AdminService, OperationTable
from cluster.base.supervision import Emit
from cluster.node.coordinator import Coordinator
from cluster.node.running import Node
from cluster.state.config import Config
from s3.answered import RequestTrace
from s3.buckets.replication import USE_REMOTE
from s3.delegation import ACT_AS_ACCOUNT, DelegatedS3
from s3.http.certificate import Certificate
from s3.http.health import Health
from s3.http.server import ServerSettings
from s3.policies.language import READ_SNAPSHOT
from s3.protocol.messages import RequestBody, RequestHead, Response as S3Response
from s3.request import Context, Credential, Credentials, Identity

if TYPE_CHECKING:
    from starlette.requests import Request
    from starlette.responses import Response


# The admin actions that belong to no operation.
ROUTE_ACTIONS = (ACT_AS_ACCOUNT, USE_REMOTE, READ_SNAPSHOT)


def admin_actions(operations: OperationTable) -> list[str]:
    """Returns all admin actions that a node with these operations checks."""
    return [*(operation.request.action() for operation in operations), *ROUTE_ACTIONS]


def outage_actions(operations: OperationTable) -> list[str]:
    """Returns the actions for which a node without a quorum accepts a credential that it can verify by itself."""
    kinds = (operation.request for operation in operations)
    return [kind.action() for kind in kinds if kind.works_without_quorum]


@attrs.frozen(kw_only=True)
class WebCaller:
    """The authenticated caller of a request to the admin listener.

    Attributes:
        credential: The access key, session or token that the caller has proved to hold.
        admin: The caller as admin operations and the log see it.
        head: The request, with the address and the scheme of the client even behind a trusted proxy.
        signed_payload: The x-amz-content-sha256 of a signed request, and otherwise None. A route that reads the body
            must verify it.
        has_quorum: Whether the credential was verified by a quorum, and not by this node alone.
        may: Returns whether the caller's policies allow an action such as "admin:ListDrives".
        is_denied: Returns whether one of them denies an action, which matters for those that need no Allow.
    """

    credential: Credential
    admin: AdminCaller
    head: RequestHead
    signed_payload: str | None
    has_quorum: bool
    may: Callable[[str], bool]
    is_denied: Callable[[str], bool]

    @property
    def identity(self) -> Identity:
        """The caller as S3 operations see it."""
        return self.credential.identity

    def require(self, action: str) -> None:
        """Raises AdminError (403) unless the caller's policies allow the action."""
        if not self.may(action):
            raise AdminError(403, self._explain(action))

    def refusal_of(self, kind: type[AdminRequest[Any]]) -> str:
        """Returns why the caller may not execute an operation, or an empty string if it may."""
        action = kind.action()
        if kind.audience == "local":
            return f"{action} is accepted only on the node's own machine: run the command there, with --state DIR"
        if kind.audience == "root" and (self.identity.user or self.admin.kind != "key"):
            return f"{action} is accepted only from the root key, or on the node's own machine"
        if kind.audience == "authenticated":
            if self.is_denied(action):
                return f"a policy denies {self.admin.name} the action {action}"
            return ""
        for other in sorted(kind.denied_with):
            if self.is_denied(other):
                return f"a policy denies {self.admin.name} the action {other}, and so also {action}"
        return "" if self.may(action) else self._explain(action)

    def _explain(self, action: str) -> str:
        scope = " within the scope of this credential" if self.identity.grants.limits else ""
        return f"no policy allows {self.admin.name} the action {action}{scope}"


class AdminSite(Protocol):
    """The admin listener of a running node.

    A route is public unless it calls `authenticate`. If it raises AdminError or ClusterError, the client gets the
    status and the JSON body that an admin operation would have given.
    """

    @property
    def node(self) -> Node:
        """The running node."""
        ...

    @property
    def config(self) -> Config:
        """The settings in force, which a reload replaces."""
        ...

    @property
    def service(self) -> AdminService:
        """Executes admin operations. It does not check permissions."""
        ...

    @property
    def s3(self) -> DelegatedS3:
        """Runs S3 operations on behalf of a caller."""
        ...

    @property
    def emit(self) -> Emit:
        """Publishes an event."""
        ...

    async def authenticate(self, request: Request, *, without_quorum: bool = False) -> WebCaller:
        """Returns who has sent a request. It may be called again, for example at the end of a long body.

        With `without_quorum`, a node that has lost its quorum accepts a credential that it can verify by itself. Such
        a credential may have been revoked, so use this only for routes that show the health of the cluster.

        Raises:
            AdminError: 401 for a missing or invalid credential, 403 for a cross-site request, and 503 if the credential
                cannot be verified now.
        """
        ...

    def set_session_cookie(self, response: Response, request: Request, bearer: str) -> None:
        """Signs a browser in with a session that the route has issued, given as its `NodeCredential.bearer`."""
        ...


class AdminExecutor(Protocol):
    """Executes an admin operation in the storage process. It does not check permissions, and raises AdminError."""

    def __call__[R](self, request: AdminRequest[R], caller: AdminCaller, /) -> Awaitable[R]:
        """Returns the response."""
        ...


@attrs.frozen(kw_only=True)
class S3PortSite:
    """The S3 port of one process, which may be a gateway.

    `now` returns seconds since 1970, `context` is what S3 operations get, and `emit` publishes an event.
    """

    core: Coordinator
    health: Health
    check_serving: Callable[[], None]  # raises S3Error while the node serves no clients
    credentials: Credentials
    execute: AdminExecutor
    now: Callable[[], float]
    context: Context
    emit: Emit
    rng: Random
    find_s3: Callable[[], DelegatedS3]  # may be called once the process serves


class SiteOfProcess:
    """Gives an extension the S3PortSite of its process, which exists only once that serves."""

    def __init__(self) -> None:
        self._site: S3PortSite | None = None
        self._has_site = trio.Event()

    async def attach(self, site: S3PortSite, _has_stopped: trio.Event) -> None:
        """Keeps the site. Pass this method as the extension's `process_task`."""
        self._site = site
        self._has_site.set()

    async def find(self) -> S3PortSite:
        """Waits until the process serves, and returns its site."""
        await self._has_site.wait()
        assert self._site is not None
        return self._site


@attrs.frozen(kw_only=True)
class ListenerSite:
    """What an extension needs to serve a port of its own in the storage process.

    Attributes:
        port: The S3 API of that process.
        config: Returns the settings in force, which a reload replaces.
        limits: Returns the time limits and the trusted proxies of the S3 port.
        certificate: The TLS certificate of the S3 port, if it has one.
        is_stopping: Set when the node stops. The listener must then return within `stop_seconds` of the limits.
    """

    port: S3PortSite
    config: Callable[[], Config]
    limits: Callable[[], ServerSettings]
    certificate: Certificate | None
    is_stopping: trio.Event


# Answers a request to a path that an extension has claimed. See s3.service.ClaimedPath.
S3PathHandler = Callable[
    [S3PortSite, RequestHead, RequestBody, RequestTrace], Awaitable[S3Response]
]
