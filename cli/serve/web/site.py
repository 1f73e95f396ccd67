"""The admin listener of a node: its routes, and how it authenticates their callers."""

from collections.abc import Iterable

from starlette.requests import Request
from starlette.routing import BaseRoute

from cli.serve.front_end import client_limits
from cli.serve.machine import Machine
from cli.serve.web.application import build_application, head_of
from cli.serve.web.connection import CONNECTION
from cli.serve.web.openapi import openapi_route
from cli.serve.web.operations import operation_routes
from cli.serve.web.server import WebServer
from cluster.admin.api.base import AdminCaller, AdminError
from cluster.admin.service import AdminService
from cluster.state.config import Config
from ext.api import Extension
from ext.site import WebCaller
from s3.delegation import DelegatedS3
from s3.errors import S3Error
from s3.http.certificate import Certificate
from s3.http.server import ServerSettings
from s3.request import Credentials
from s3.signatures import sigv4


class AdminListener:
    """The implementation of ext.site.AdminSite, with the server that serves it."""

    def __init__(
        self,
        service: AdminService,
        s3: DelegatedS3,
        config: Config,
        *,
        credentials: Credentials,
        certificate: Certificate | None,
        machine: Machine,
        extensions: Iterable[Extension],
    ) -> None:
        self.node, self.service, self.emit = service.node, service, service.emit
        self.s3, self.config = s3, config
        self._credentials, self._machine = credentials, machine
        routes: list[BaseRoute] = [*operation_routes(self), openapi_route(service.operations)]
        routes += [route for one in extensions if one.routes for route in one.routes(self)]
        self._server = WebServer(build_application(routes), _limits(config), certificate, self.emit)
        self.serve, self.stop = self._server.serve, self._server.stop

    def configure(self, config: Config) -> None:
        """Applies the reloadable settings."""
        self.config = config
        self._server.configure(_limits(config))

    async def authenticate(self, request: Request, *, without_quorum: bool = False) -> WebCaller:
        """See AdminSite."""
        head = head_of(request)
        try:
            signed = sigv4.parse(head)
            if signed is None or signed.presigned:
                raise AdminError(401, "the request has no credential")
            credential = await self._credentials.find(signed.access_key)
            secret = None if credential is None else credential.secret
            sigv4.verify(head, signed, secret=secret, region="", now=self._machine.now())
        except S3Error as error:
            raise AdminError(503 if error.status == 503 else 401, error.message) from error
        assert credential is not None  # `verify` has refused an unknown key
        request.scope[CONNECTION].is_protected = True
        identity = credential.identity
        admin = AdminCaller(
            "key",
            f"user/{identity.user}" if identity.user else "root",
            user=identity.user,
            access_key=identity.access_key,
            remote=head.remote,
        )
        return WebCaller(
            credential=credential,
            admin=admin,
            head=head,
            signed_payload=signed.payload,
            has_quorum=True,
            may=lambda _: identity.grants.everything,
        )


def _limits(config: Config) -> ServerSettings:
    return client_limits(config, config.admin_max_connections)
