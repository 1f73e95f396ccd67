"""The HTTP server: accepts connections, limits their number, and closes idle and slow ones.

Each connection has a task of its own. One more task checks all of them for their time limits every second, and sends
whitespace to the clients of long operations.

Several processes may share a port, and their number changes with the load. A process that has too many connections
answers requests with "Connection: close", so that those clients reconnect to another. The limits apply to each process,
because it can replace only its own idle connections.
"""

import socket
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from urllib.parse import unquote_to_bytes

import attrs
import msgspec
import trio

from cluster.base.listening import address_group
from cluster.base.meters import CounterMeter, GaugeMeter
from cluster.base.private_socket import read_peer_user
from cluster.base.supervision import keep_running, run_isolated
from s3.http.certificate import Certificate
from s3.http.client_socket import ClientSocket
from s3.http.connection import Connection, Responder
from s3.http.connection_counts import ConnectionCounts
from s3.http.guard import HeadError
from s3.http.idle_connections import IdleConnections
from s3.http.proxies import TrustedProxies
from s3.http.tally import Tally
from s3.http.tls import TlsClientSocket
from s3.protocol.messages import Handler, RequestHead

_ACCEPTED_AT_ONCE = 256  # before yielding to other tasks
_PATH_SHARE = 3 / 4  # of the connections of an address, which one path may occupy
# How long to wait for a process with fewer connections to accept a new one.
_YIELD_POLLS = 10
_YIELD_SECONDS = 0.001

OPEN_CONNECTIONS = GaugeMeter("s3_connections", "Open connections to the S3 port.")
_ACCEPTED = CounterMeter(
    "s3_accepted_connections_total", "Connections that the S3 port has accepted."
)


@attrs.frozen(kw_only=True)
class ServerSettings:
    """The limits on the number of connections, and on slow clients.

    The times are fixed, because they bound how long a stranger can occupy a connection. They run only while the server
    waits for the client, and not while it is late itself.
    """

    max_connections: int = 4096
    max_connections_per_address: int = 2048
    max_requests_per_connection: int = 100_000
    head_seconds: float = 10.0  # for a TLS handshake, and from the first to the last byte of a head
    idle_seconds: float = 60.0  # between requests
    upload_pause_seconds: float = 30.0  # a request must transfer `rate_bytes` in each such period
    download_pause_seconds: float = 900.0  # the same for the response to a successful GET
    rate_bytes: int = 30 * 1024
    stop_seconds: float = 20.0  # time for the requests in flight when the server stops
    abandoned_seconds: float = 2.0  # after which a read is cancelled if its client has gone
    sweep_seconds: float = 1.0
    proxies: TrustedProxies = attrs.field(factory=TrustedProxies)


class ConnectionsRefused(msgspec.Struct, frozen=True):
    """Event: connections were refused within the last second, because too many were open."""

    count: int
    open: int


class ConnectionsReplaced(msgspec.Struct, frozen=True):
    """Event: idle connections were closed within the last second to admit new ones, because too many were open."""

    count: int
    open: int


class HttpServer:
    """An HTTP server that passes requests to a handler until `stop` is called."""

    def __init__(
        self,
        handler: Handler | Responder,
        settings: ServerSettings | None = None,
        *,
        emit: Callable[[object], None],
        certificate: Certificate | None = None,
        counts: ConnectionCounts | None = None,
        on_request: Callable[[Connection], None] | None = None,
        is_s3_port: bool = True,
    ) -> None:
        """Creates the server.

        Args:
            handler: Answers the requests.
            settings: The limits.
            emit: Receives the events.
            certificate: Makes it serve HTTPS.
            counts: Is shared with the other processes that accept on the port.
            on_request: Is called with the connection on which a request begins.
            is_s3_port: Only that port counts in the metrics, and keeps the certificate current for all ports.
        """
        self._is_s3_port = is_s3_port
        self._on_request = on_request
        self._handler = handler
        self._emit = emit
        self._certificate = certificate
        self._settings = settings if settings is not None else ServerSettings()
        self._connections: set[Connection] = set()
        self._counts = counts if counts is not None else ConnectionCounts()
        self._counts.clear()  # the process that this one replaces may have counted until it was killed
        self._displaces_strangers = isinstance(handler, Responder)
        self._idle = IdleConnections(self._counts, includes_strangers=self._displaces_strangers)
        self._connections_by_group = Tally()
        self._requests = Tally()  # in progress, by their client, and by their client and path
        self._accepting = trio.CancelScope()
        self._takes_clients = True
        self._paused = trio.lowlevel.ParkingLot()  # where the listeners wait while it takes none
        self._surplus = 0  # connections that have yet to be told to reconnect
        self._refused = 0  # since the last sweep
        self._replaced = 0  # likewise
        self._no_clients = trio.lowlevel.ParkingLot()  # where the sweep waits while idle

    async def serve(
        self,
        listeners: Sequence[trio.SocketListener],
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Serves until `stop` is called and the requests in flight are answered or out of time."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._supervise, self._sweep)
            if self._certificate is not None and self._is_s3_port:
                nursery.start_soon(self._supervise, self._certificate.watch)
            async with trio.open_nursery() as connections:
                try:
                    with self._accepting:
                        async with trio.open_nursery() as accepting:
                            for listener in listeners:
                                accept = partial(self._accept, listener, connections)
                                accepting.start_soon(self._supervise, accept)
                            self._counts.set_accepting(is_accepting=self._takes_clients)
                            task_status.started()
                finally:
                    self._counts.set_accepting(is_accepting=False)
                    for listener in listeners:
                        listener.socket.close()
                connections.cancel_scope.deadline = (
                    trio.current_time() + self._settings.stop_seconds
                )
            nursery.cancel_scope.cancel()

    def configure(self, settings: ServerSettings) -> None:
        """Replaces the limits. Lowering a connection limit does not close existing connections."""
        self._settings = settings

    def take_clients(self, *, is_wanted: bool) -> None:
        """Resumes accepting connections, or leaves them to the other processes on the port.

        In the second case, each existing connection ends after its next response, or when it has been idle too long.
        """
        if is_wanted == self._takes_clients or self._accepting.cancel_called:
            return
        self._takes_clients = is_wanted
        self._counts.set_accepting(is_accepting=is_wanted)
        self._paused.unpark_all()
        for connection in self._connections:
            connection.is_leaving = not is_wanted

    def stop(self) -> None:
        """Accepts no more connections, closes idle ones, and lets requests in flight finish."""
        self._accepting.cancel()
        for connection in self._connections:
            connection.closing = True
            is_stranger = connection.reading_head and not connection.is_protected
            if not connection.busy or is_stranger:
                connection.scope.cancel()

    async def _supervise(self, work: Callable[[], Awaitable[None]]) -> None:
        await keep_running(work, task="the HTTP server", emit=self._emit)

    async def _accept(self, listener: trio.SocketListener, connections: trio.Nursery) -> None:
        """Accepts connections in batches.

        Trio's accept() takes one connection per scheduler iteration, which lasts milliseconds on a busy node. A burst
        of idle connections would then delay the clients behind them for seconds.
        """
        with socket.socket(fileno=listener.socket.dup().detach()) as waiting:
            waiting.setblocking(False)
            while True:
                await trio.lowlevel.wait_readable(waiting)
                is_overdue = await self._yield_to_others()
                if not self._takes_clients:
                    await self._paused.park()
                    continue
                for _ in range(_ACCEPTED_AT_ONCE):
                    if self._counts.is_above_average and not is_overdue:
                        break
                    try:
                        client, _ = waiting.accept()
                    except BlockingIOError, ConnectionAbortedError:
                        break
                    except OSError:  # out of file descriptors: wait until some are closed
                        self._replace_idle()
                        await trio.sleep(0.1)
                        break
                    # SocketStream is used only because it sets TCP_NODELAY.
                    sock = trio.SocketStream(trio.socket.from_stdlib_socket(client)).socket
                    if not self._admit(sock, connections):
                        break

    async def _yield_to_others(self) -> bool:
        """Waits briefly for processes with fewer connections to accept. Returns True if they did not in time.

        The kernel wakes all processes for a new connection, so the fastest one would otherwise take a whole burst.
        """
        for _ in range(_YIELD_POLLS):
            if not self._counts.is_above_average:
                return False
            await trio.sleep(_YIELD_SECONDS)
        return True

    def _admit(self, sock: trio.socket.SocketType, connections: trio.Nursery) -> bool:
        """Serves or refuses a new connection. Returns False at a limit, so that accepting must pause."""
        self._no_clients.unpark_all()
        remote = _peer(sock)
        settings = self._settings
        group = address_group(remote)
        is_full = len(self._connections) >= settings.max_connections
        is_at_limit = self._connections_by_group[group] >= settings.max_connections_per_address
        if is_at_limit and remote not in settings.proxies:  # a proxy carries many clients
            is_full = True
            has_place = self._replace_idle(group)
        else:
            has_place = not is_full or self._replace_idle()
        if not has_place:
            self._refused += 1
            sock.close()
            return not is_full
        if self._certificate is None:
            client = ClientSocket(sock)
        else:
            client = TlsClientSocket(sock, self._certificate.context)
        note_idle = partial(self._idle.note, group)
        connection = Connection(
            client, self._handler, remote, self._emit, self._resolve, note_idle, self._admit_request
        )
        note_idle(connection, is_idle=True)
        connection.closing = self._accepting.cancel_called
        self._connections.add(connection)
        self._connections_by_group.add(group, 1)
        self._counts.add(1)
        connections.start_soon(self._run, connection, sock, remote)
        return not is_full

    def _replace_idle(self, group: str | None = None) -> bool:
        """Closes idle connections, or only those from `group`. Returns whether there were any."""
        closed = self._idle.close_oldest(group)
        self._replaced += closed
        return closed > 0

    def _resolve(self, head: RequestHead) -> RequestHead:
        """Reads the setting for each request, so that a reload also applies to open connections."""
        return self._settings.proxies.resolve(head)

    @contextmanager
    def _admit_request(self, connection: Connection, head: RequestHead) -> Iterator[None]:
        """Counts a request during the block. Raises HeadError if its client or its path has too many in progress.

        Unlike a connection, a request shows the client behind a proxy, and tells apart the presigned URLs that are used
        from one address. The connection of a refused request is idle, so a new one can replace it.
        """
        settings = self._settings
        if self._on_request is not None:
            self._on_request(connection)
        if self._surplus or connection.requests >= settings.max_requests_per_connection:
            connection.is_leaving = True
            self._surplus = max(0, self._surplus - 1)
        if self._displaces_strangers:  # their requests must not use up the share of an operator
            yield
            return
        limit = min(settings.max_connections, settings.max_connections_per_address)
        if head.remote in settings.proxies:  # the proxy has not named its client
            limit = settings.max_connections
        client = address_group(head.remote)
        path = client, unquote_to_bytes(head.path)
        if self._requests[client] >= limit or self._requests[path] >= _PATH_SHARE * limit:
            raise HeadError(503, "SlowDown", "too many requests of this client are in progress")
        self._requests.add(client, 1)
        self._requests.add(path, 1)
        try:
            yield
        finally:
            self._requests.add(client, -1)
            self._requests.add(path, -1)

    async def _run(self, connection: Connection, sock: trio.socket.SocketType, remote: str) -> None:
        """Serves one client. An error ends only its connection."""
        count = int(self._is_s3_port)
        _ACCEPTED.add(count)
        OPEN_CONNECTIONS.add(count)
        try:
            await run_isolated(
                connection.serve, task=f"the connection of {remote}", emit=self._emit
            )
        finally:
            OPEN_CONNECTIONS.add(-count)
            self._connections.discard(connection)
            group = address_group(remote)
            self._connections_by_group.add(group, -1)
            self._counts.add(-1)
            if not connection.is_protected:
                self._idle.note(group, connection, is_idle=False)
            sock.close()

    async def _sweep(self) -> None:
        while True:
            if not self._connections:
                await self._no_clients.park()
            due = trio.current_time() + self._settings.sweep_seconds
            await trio.sleep_until(due)
            settings = self._settings
            now = trio.current_time()
            self._surplus = self._counts.count_surplus()
            self._report_limits()
            for connection in self._connections:
                connection.keep_client_waiting(now)
                connection.excuse(now - due, now)
                _enforce_time_limits(connection, settings, now)

    def _report_limits(self) -> None:
        """Logs what the limits have cost since the last call."""
        if self._refused:
            self._emit(ConnectionsRefused(self._refused, open=len(self._connections)))
            self._refused = 0
        if self._replaced:
            self._emit(ConnectionsReplaced(self._replaced, open=len(self._connections)))
            self._replaced = 0


def _enforce_time_limits(connection: Connection, settings: ServerSettings, now: float) -> None:
    """Closes a connection whose client has exceeded the time limit of its current phase."""
    spent = now - connection.since
    if connection.reading_head:
        if spent > settings.head_seconds:
            connection.scope.cancel()
        return
    # A client that has only closed its sending side looks the same, so quick requests are still answered.
    if spent > settings.abandoned_seconds and connection.is_read_abandoned():
        connection.scope.cancel()
        return
    if not connection.busy:
        if spent <= settings.idle_seconds:
            return
        # The end of a download may wait in the socket long after the server has written it.
        if not (connection.is_download and connection.progress.has_unsent):
            connection.scope.cancel()
            return
    if connection.is_download:
        pause = settings.download_pause_seconds
        setting = "s3.download_pause_seconds"
    else:
        pause = settings.upload_pause_seconds
        setting = "s3.upload_pause_seconds"
    if connection.progress.is_too_slow(pause, settings.rate_bytes):
        connection.disconnect_slow_client(
            f"the client moved less than {settings.rate_bytes} bytes in {pause:g} s ({setting})"
        )


def _peer(sock: trio.socket.SocketType) -> str:
    if sock.family == socket.AF_UNIX:
        return f"uid={read_peer_user(sock)}"
    try:
        return str(sock.getpeername()[0])
    except OSError:
        return "gone"
