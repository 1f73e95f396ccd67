"""Accepts the connections of the admin listener, and limits their number."""

import sys
from collections.abc import Iterable, Sequence
from functools import partial
from typing import override

import hypercorn
import trio
from hypercorn.logging import Logger
from starlette.types import ASGIApp

from cluster.base.listening import address_group
from cluster.base.supervision import Emit, keep_running, run_isolated
from ext.admin_api.connection import WebConnection
from s3.http.certificate import Certificate
from s3.http.guard import MAX_HEAD_BYTES
from s3.http.server import ServerSettings


class _RaisingLogger(Logger):
    """Passes on the errors that Hypercorn would only log, so that they become events."""

    @override
    async def exception(self, message: str, *args: object, **kwargs: object) -> None:
        raise sys.exception() or RuntimeError(message)


class WebServer:
    """Serves an ASGI application until `stop` is called.

    When `settings.max_connections` are open, a new connection displaces one that has no authenticated request in
    flight. Clients without credentials therefore cannot lock the operator out by holding connections. The same holds
    for the connections of one address, unless it is a trusted proxy.
    """

    def __init__(
        self, app: ASGIApp, settings: ServerSettings, certificate: Certificate | None, emit: Emit
    ) -> None:
        """With a `certificate` it serves HTTPS. The server of the S3 port keeps that certificate current."""
        self._app = app
        self._certificate = certificate
        self._emit = emit
        self._connections: set[WebConnection] = set()
        self._is_stopping = trio.Event()
        self._hypercorn = hypercorn.Config()
        self._hypercorn.errorlog = None  # it would block on standard error
        self._hypercorn.logger_class = _RaisingLogger
        self._hypercorn.include_server_header = False
        self._hypercorn.h11_max_incomplete_size = MAX_HEAD_BYTES
        self.configure(settings)

    def configure(self, settings: ServerSettings) -> None:
        """Replaces the limits."""
        self._settings = settings
        self._hypercorn.keep_alive_timeout = settings.idle_seconds  # until a head is complete

    def stop(self) -> None:
        """Accepts no more connections, closes idle ones, and lets requests in flight finish."""
        self._is_stopping.set()

    async def serve(
        self,
        listeners: Sequence[trio.SocketListener],
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Serves until `stop` is called and the requests in flight are answered or out of time."""
        async with trio.open_nursery() as nursery:
            try:
                with trio.CancelScope() as draining:
                    async with trio.open_nursery() as accepting:
                        for listener in listeners:
                            accepting.start_soon(self._keep_accepting, listener, nursery)
                        task_status.started()
                        await self._is_stopping.wait()
                        accepting.cancel_scope.cancel()
                    draining.relative_deadline = self._settings.stop_seconds
                    await self._drain()
            finally:
                for listener in listeners:
                    listener.socket.close()
                for connection in self._connections:
                    connection.abort()

    async def _drain(self) -> None:
        for connection in list(self._connections):
            await connection.close_when_idle()
        while self._has_protected_request():  # noqa: ASYNC110 - only at a stop
            await trio.sleep(0.02)

    def _has_protected_request(self) -> bool:
        return any(connection.is_protected for connection in self._connections)

    async def _keep_accepting(self, listener: trio.SocketListener, nursery: trio.Nursery) -> None:
        async def accept() -> None:
            while True:
                self._admit(await listener.accept(), nursery)

        await keep_running(accept, task="the admin listener", emit=self._emit)

    def _admit(self, stream: trio.SocketStream, nursery: trio.Nursery) -> None:
        try:
            remote = str(stream.socket.getpeername()[0])
        except OSError:  # the client has reset the connection already
            stream.socket.close()
            return
        if not self._make_space_for(remote):
            stream.socket.close()
            return
        connection = WebConnection(stream, remote, lambda: self._settings)
        self._connections.add(connection)
        nursery.start_soon(self._run, connection)

    def _make_space_for(self, remote: str) -> bool:
        """Returns whether a client may connect, after displacing another connection if a limit is reached."""
        settings = self._settings
        group = address_group(remote)
        own = [connection for connection in self._connections if connection.group == group]
        if len(own) >= settings.max_connections_per_address and remote not in settings.proxies:
            return self._displace(own)
        if len(self._connections) >= settings.max_connections:
            return self._displace(self._connections)
        return True

    def _displace(self, candidates: Iterable[WebConnection]) -> bool:
        """Closes an unprotected connection of the address that has most of them. Returns False if there is none."""
        by_address: dict[str, list[WebConnection]] = {}
        for connection in candidates:
            if not connection.is_protected:
                by_address.setdefault(connection.group, []).append(connection)
        if not by_address:
            return False
        largest_group = max(by_address.values(), key=len)
        oldest = min(largest_group, key=lambda connection: connection.since)
        self._connections.remove(oldest)
        oldest.abort()
        return True

    async def _run(self, connection: WebConnection) -> None:
        tls = None if self._certificate is None else self._certificate.context
        serve = partial(connection.serve, self._app, self._hypercorn, tls, self._emit)
        try:
            await run_isolated(
                serve, task=f"the connection of {connection.remote}", emit=self._emit
            )
        finally:
            self._connections.discard(connection)
