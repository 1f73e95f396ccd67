"""Assembles the routes of a node's admin listener, and serves them."""

from collections.abc import Callable, Iterable

import msgspec
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute

from cluster.admin.service import AdminService
from cluster.base.listening import is_loopback_host
from cluster.state.config import Config
from ext.admin_api.application import build_application
from ext.admin_api.audit import publishing_calls
from ext.admin_api.authentication import WebAuthenticator
from ext.admin_api.openapi import openapi_route
from ext.admin_api.operations import operation_routes
from ext.admin_api.s3 import s3_routes
from ext.admin_api.server import WebServer
from ext.admin_api.sessions import SESSION_REQUESTS, SessionRoutes
from ext.api import Extension
from s3.delegation import DelegatedS3
from s3.http.certificate import Certificate
from s3.http.server import ServerSettings


class AdminListenerUnencrypted(msgspec.Struct, frozen=True):
    """Event: other machines can reach the admin listener over plain HTTP."""

    address: str
    advice: str = (
        "passwords and tokens can be read on the network: set s3.tls_certificate and s3.tls_key"
    )


class AdminListener:
    """The implementation of ext.site.AdminSite, with the server that serves it."""

    def __init__(
        self,
        service: AdminService,
        s3: DelegatedS3,
        config: Config,
        *,
        certificate: Certificate | None,
        limits: Callable[[Config], ServerSettings],
        now: Callable[[], float],
        extensions: Iterable[Extension],
    ) -> None:
        self.node = service.node
        self.service = service
        self.emit = service.emit
        self.s3 = s3
        self.config = config
        self._limits = limits
        self._authenticator = WebAuthenticator(service, now)
        self.authenticate = self._authenticator.authenticate
        kinds = [operation.request for operation in service.operations]
        routes: list[BaseRoute] = [
            *operation_routes(self),
            *s3_routes(self),
            *SessionRoutes(service, self._authenticator).routes(),
            openapi_route([*kinds, *SESSION_REQUESTS]),
        ]
        for extension in extensions:
            if extension.routes is not None:
                routes += extension.routes(self)
        application = publishing_calls(build_application(routes), self.emit)
        self._server = WebServer(application, limits(config), certificate, self.emit)
        self.serve = self._server.serve
        self.stop = self._server.stop
        assert config.admin_address is not None
        is_local = is_loopback_host(config.admin_address[0])
        if certificate is None and not (is_local or config.trusted_proxies):
            self.emit(AdminListenerUnencrypted(config.admin_listen))

    def configure(self, config: Config) -> None:
        """Applies the reloadable settings."""
        self.config = config
        self._server.configure(self._limits(config))

    def set_session_cookie(self, response: Response, request: Request, bearer: str) -> None:
        """See AdminSite."""
        self._authenticator.cookie.write(response, request, bearer)
