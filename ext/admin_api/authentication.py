"""Finds the caller of a request to the admin listener, from its signature, its bearer token or its cookie."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from starlette.requests import Request

from cluster.admin.api.base import AdminError
from cluster.admin.service import AdminService
from cluster.base.errors import OverloadedError, UnavailableError
from ext.admin_api.application import head_of
from ext.admin_api.audit import audit_of
from ext.admin_api.connection import CONNECTION
from ext.admin_api.cookies import SessionCookie
from ext.identity.authenticator import Authenticator
from ext.identity.callers import describe_caller
from ext.identity.credentials import NodeCredential
from ext.site import WebCaller, outage_actions
from s3.errors import S3Error
from s3.signatures import sigv4

_RECEIVED = "storectl.received"  # the key in the ASGI scope of when a signature was first checked
_WITHOUT_QUORUM = (
    "Without a quorum, the admin listener serves only the health of the cluster, and only to the root key, tokens, "
    "sessions and keys that were used recently. Run other commands on a node's machine, with --state DIR"
)


class WebAuthenticator:
    """Decides how credentials travel over HTTP. `credentials` verifies and issues them."""

    def __init__(self, service: AdminService, now: Callable[[], float]) -> None:
        """`now` returns seconds since 1970."""
        self._node = service.node
        self._now = now
        self._access_now = service.node.core.access_clock.possible_time
        self.cookie = SessionCookie(service.node.layout.cluster)
        self.credentials = Authenticator(
            service.node.core, outage_actions=outage_actions(service.operations)
        )

    async def authenticate(self, request: Request, *, without_quorum: bool = False) -> WebCaller:
        """See ext.site.AdminSite."""
        scheme, _, value = request.headers.get("authorization", "").partition(" ")
        if scheme == sigv4.ALGORITHM:
            try:
                caller = await self._verify_signature(request, without_quorum=without_quorum)
            except S3Error as error:
                raise AdminError(401, error.message) from error
        elif not scheme or scheme.lower() == "bearer":
            bearer = value.strip() if scheme else self.cookie.read(request)
            caller = await self.verify_bearer(request, bearer, without_quorum=without_quorum)
        else:
            raise AdminError(401, "use a bearer token, or AWS Signature Version 4")
        request.scope[CONNECTION].is_protected = True
        audit_of(request).caller = caller.admin
        return caller

    async def verify_bearer(
        self, request: Request, bearer: str, *, without_quorum: bool
    ) -> WebCaller:
        """Returns the caller for a token, or for the value of a cookie. Raises the errors of `authenticate`."""
        if not bearer:
            raise AdminError(401, "sign in, or send a bearer token or a signature")
        credential, has_quorum = await self._find(
            by_quorum=partial(self.credentials.find_bearer, bearer),
            from_memory=partial(self.credentials.find_bearer_without_quorum, bearer),
            without_quorum=without_quorum,
        )
        if credential is None:
            raise AdminError(401, "the token or session is invalid, has expired, or was revoked")
        return describe_caller(
            head_of(request), credential, None, self._access_now(), has_quorum=has_quorum
        )

    async def _verify_signature(self, request: Request, *, without_quorum: bool) -> WebCaller:
        """Verifies the Authorization header. Presigned URLs are never accepted. Raises S3Error or AdminError."""
        head = head_of(request)
        signed = sigv4.parse(head)
        assert signed is not None
        token = head.headers.get(b"x-amz-security-token") or ""
        credential, has_quorum = await self._find(
            by_quorum=partial(self.credentials.find, signed.access_key, token),
            from_memory=partial(self.credentials.find_without_quorum, signed.access_key, token),
            without_quorum=without_quorum,
        )
        secret = None if credential is None else credential.secret
        received = request.scope.setdefault(_RECEIVED, self._now())  # a body may take hours
        sigv4.verify(head, signed, secret=secret, region="", now=received)
        assert credential is not None  # `verify` has refused an unknown key
        return describe_caller(
            head, credential, signed.payload, self._access_now(), has_quorum=has_quorum
        )

    async def _find(
        self,
        *,
        by_quorum: Callable[[], Awaitable[NodeCredential | None]],
        from_memory: Callable[[], NodeCredential | None],
        without_quorum: bool,
    ) -> tuple[NodeCredential | None, bool]:
        """Looks a credential up, and returns whether a quorum has answered. Raises AdminError (503)."""
        problem = str(self._node.find_refusal() or "")
        try:
            if not problem:
                return await by_quorum(), True
        except OverloadedError as error:  # a flood of requests must not bring a revoked token back
            raise AdminError(503, str(error)) from error
        except UnavailableError as error:
            problem = str(error)
        if without_quorum:
            with suppress(UnavailableError):
                return from_memory(), False
        raise AdminError(503, f"{problem}. {_WITHOUT_QUORUM}")
