"""The routes with which a browser signs in and out, and with which any caller learns what it may do."""

import math

import trio
from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from cluster.admin.api.base import API_PREFIX, AdminCaller, AdminError
from cluster.admin.api.callers import CallerInfo, EndSession, GetCaller, StartSession
from cluster.admin.api.sessions import ChangeOwnPassword
from cluster.admin.encoding import decode_http_request
from cluster.admin.service import AdminCall, AdminService, supervise_operation
from ext.admin_api.application import head_of, json_response, read_limited_body
from ext.admin_api.audit import audit_of
from ext.admin_api.authentication import WebAuthenticator
from ext.admin_api.cookies import require_same_origin
from ext.identity.attempts import SignInAttempts
from ext.identity.credentials import NodeCredential
from ext.identity.ldap.sessions import LdapSessions
from ext.site import ROUTE_ACTIONS, WebCaller, outage_actions
from s3.policies.directories import named_directories

SESSION_REQUESTS = (GetCaller, StartSession, EndSession)
_MAX_FORM_BYTES = 8192  # enough for any name and password, and cheap to parse for a stranger


class SessionRoutes:
    """Answers the SESSION_REQUESTS."""

    def __init__(self, service: AdminService, authenticator: WebAuthenticator) -> None:
        self._service = service
        self._authenticator = authenticator
        self._attempts = SignInAttempts()
        self._ldap = LdapSessions(service.node.core, service.execute)

    def routes(self) -> list[Route]:
        """Returns the routes."""
        return [
            Route(f"{API_PREFIX}/caller", self._get_caller),
            Route(f"{API_PREFIX}/session", self._change_session, methods=["POST", "DELETE"]),
        ]

    async def _get_caller(self, request: Request) -> Response:
        caller = await self._authenticator.authenticate(request, without_quorum=True)
        decode_http_request(GetCaller, caller.head.parameters, b"")
        return json_response(self._describe(caller))

    async def _change_session(self, request: Request) -> Response:
        require_same_origin(request)
        if request.method == "POST":
            return await self._sign_in(request)
        return await self._sign_out(request)

    async def _sign_in(self, request: Request) -> Response:
        head = head_of(request)
        body = await read_limited_body(request, _MAX_FORM_BYTES)
        form = decode_http_request(StartSession, head.parameters, body)
        name = form.access_key or form.user
        kind = "ldap" if form.is_ldap else "user"
        claimed = f"key/{name}" if form.access_key else f"{kind}/{name}"
        stranger = AdminCaller("anonymous", claimed, remote=head.remote)
        audit = audit_of(request)
        audit.action = form.action()
        audit.caller = stranger
        # An access key has one limit, in whichever field it is given, and whichever kind of user is claimed.
        if wait := self._attempts.begin(name, head.remote, trio.current_time()):
            seconds = math.ceil(wait)
            error = {"error": f"too many attempts have failed: try again in {seconds} seconds"}
            return json_response(error, 429, {"retry-after": str(seconds)})
        audit.is_published = True

        def publish(event: object) -> None:
            """Names the caller as far as the sign-in has established it."""
            if isinstance(event, AdminCall):
                event = replace(event, caller=audit.caller)
            self._service.emit(event)

        with supervise_operation(form, stranger, publish):
            try:
                credential = await self._verify_key_pair(form)
            except Exception:  # the secret was not checked
                self._attempts.refund(name, head.remote)
                raise
            if credential is None and not form.access_key:
                try:
                    credential = await self._verify_password(form, head.remote)
                except Exception as failure:
                    # A secret key was ruled out, which counts against the name. An outage must not lock out the
                    # address, from which an operator may need to sign in with the root key.
                    is_refusal = isinstance(failure, AdminError) and failure.status < 500
                    if not is_refusal:
                        self._attempts.refund_address(head.remote)
                    raise
            if credential is None:
                raise AdminError(401, "the name or the secret is wrong, or the user is disabled")
            self._attempts.succeed(name, head.remote)
            caller = await self._authenticator.verify_bearer(
                request, credential.bearer, without_quorum=True
            )
            audit.caller = caller.admin
        response = json_response(self._describe(caller))
        self._authenticator.cookie.write(response, request, credential.bearer)
        return response

    async def _verify_key_pair(self, form: StartSession) -> NodeCredential | None:
        """Also takes the user and the password for a key pair, because the console has one form for both."""
        is_by_password = form.user or form.password or form.is_ldap
        is_by_key = form.access_key or form.secret_key
        if is_by_password and is_by_key:
            raise AdminError(400, "give a user and a password, or a key pair, but not both")
        access_key = form.access_key or form.user
        if not access_key:
            return None
        secret = form.secret_key or form.password
        return await self._authenticator.credentials.sign_in_with_key(access_key, secret)

    async def _verify_password(self, form: StartSession, remote: str) -> NodeCredential | None:
        credentials = self._authenticator.credentials
        if form.is_ldap:  # which counts its failures itself, together with those of STS
            origin = await self._ldap.find_origin(form.user, form.password, remote=remote)
            return await credentials.start_session(origin)
        return await credentials.sign_in(form.user, form.password)

    async def _sign_out(self, request: Request) -> Response:
        """Removes the cookie from the browser even if the session cannot be revoked."""
        authenticator = self._authenticator
        response = json_response(None)
        try:
            bearer = authenticator.cookie.read(request)
            caller = await authenticator.verify_bearer(request, bearer, without_quorum=False)
            with supervise_operation(EndSession(), caller.admin, self._service.emit):
                await authenticator.credentials.sign_out(_credential_of(caller))
        except AdminError as error:
            if error.status != 401:
                problem = f"this browser is signed out, but the session was not revoked: {error}"
                response = json_response({"error": problem}, error.status)
        authenticator.cookie.write(response, request, "")
        return response

    def _describe(self, caller: WebCaller) -> CallerInfo:
        operations = self._service.operations
        credential = _credential_of(caller)
        kinds = [operation.request for operation in operations]
        actions = {kind.action() for kind in kinds if not caller.refusal_of(kind)}
        actions.update(filter(caller.may, ROUTE_ACTIONS))
        if credential.holder.ldap is not None:
            actions.discard(ChangeOwnPassword.action())
        if not caller.has_quorum:
            actions.intersection_update(outage_actions(operations))
        return CallerInfo(
            name=credential.name,
            user=caller.identity.user,
            account=caller.identity.owner,
            kind=credential.kind,
            expires_ms=credential.expires_ms,
            actions=sorted(actions),
            has_quorum=caller.has_quorum,
            directories=named_directories(caller.identity.grants, caller.identity.user),
        )


def _credential_of(caller: WebCaller) -> NodeCredential:
    assert isinstance(caller.credential, NodeCredential)
    return caller.credential
