"""Publishes each message to a NATS subject. The client library needs asyncio, which gets a thread of its own."""

import asyncio  # noqa: TID251
import threading
from collections import deque
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

from nats.aio.client import Client
from nats.errors import ConnectionClosedError, Error, MaxPayloadError
from nats.js.errors import APIError

from cluster.base.tls_client import describe_failure
from ext.notifications.senders.base import (
    SEND_SECONDS,
    MessageRefusedError,
    Notification,
    SenderThreads,
    TargetAccess,
    TargetDownError,
    split_host,
)

_DEFAULT_PORT = 4222
_TOO_LARGE_FOR_STREAM = 10054  # JSStreamMessageExceedsMaximumErr


class NatsSender:
    """A Sender that sets the header Nats-Msg-Id, by which JetStream drops duplicates.

    The library's own reconnection is off, because it would buffer messages and report them as sent.
    """

    def __init__(self, access: TargetAccess) -> None:
        self._access = access
        self._threads = SenderThreads()
        self._tls = access.tls_context() if access.scheme == "tls" else None
        self._servers = deque(split_host(host) for host in access.hosts)
        self._client: Client | None = None
        self._last_error: Exception | None = None  # that the library has reported on its own
        self._connecting = asyncio.Lock()
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._run_loop, name="nats", daemon=True).start()

    async def send(self, message: Notification, now: float) -> None:
        """See Sender."""
        client = self._client
        addresses: dict[str, list[str]] = {}
        if client is None or not client.is_connected:
            addresses = await self._threads.run(self._access.look_up_hosts)
        try:
            await self._call(self._publish(message, addresses))
        except (Error, OSError, EOFError) as error:
            is_too_large = isinstance(error, APIError) and error.err_code == _TOO_LARGE_FOR_STREAM
            if is_too_large or isinstance(error, MaxPayloadError):
                raise MessageRefusedError(str(error)) from error
            cause = self._last_error or error
            raise TargetDownError(describe_failure(cause)) from error

    async def aclose(self) -> None:
        """See Sender."""
        try:
            with suppress(Error, OSError):
                await self._call(self._disconnect())
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)

    async def _call(self, work: Coroutine[Any, Any, None]) -> None:
        limited = asyncio.wait_for(work, SEND_SECONDS)
        await self._threads.run(asyncio.run_coroutine_threadsafe(limited, self._loop).result)

    # -- in the thread of the asyncio loop

    def _run_loop(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop):  # which cancels what is left
            self._loop.run_forever()

    async def _publish(self, message: Notification, addresses: dict[str, list[str]]) -> None:
        client = await self._connect(addresses)
        settings = self._access.settings
        # JetStream compares the ids of a whole stream, to which several targets may publish the same event.
        headers = {"Nats-Msg-Id": f"{message.id}-{self._access.name}"}
        try:
            if settings.jetstream:
                await client.jetstream().publish(settings.topic, message.body, headers=headers)
            else:
                await client.publish(settings.topic, message.body, headers=headers)
                # The server answers a PING only after it has handled or refused all that came before. The first flush
                # may overtake the buffered message.
                await client.flush()
                await client.flush()
                if self._last_error or not client.is_connected:  # such as for a missing permission
                    raise ConnectionClosedError  # noqa: TRY301
        except APIError, MaxPayloadError:
            raise  # the connection is in order
        except BaseException:
            if client is self._client:
                await self._disconnect()
            raise

    async def _connect(self, addresses: dict[str, list[str]]) -> Client:
        """Returns the connection, or a new one to one of `addresses`, which are by name."""
        async with self._connecting:
            if self._client is not None and self._client.is_connected:
                return self._client
            failure: Exception = ConnectionClosedError()
            for name, port in self._servers.copy():
                # If this server uses up the time, the next attempt begins with another.
                self._servers.rotate(-1)
                if name in addresses:
                    try:
                        return await self._open(name, addresses[name], port)
                    except (Error, OSError, EOFError) as error:
                        failure = error
            raise failure

    async def _open(self, name: str, addresses: list[str], port: str) -> Client:
        await self._disconnect()
        access = self._access
        user = access.settings.user
        # The secret is the password of the user if there is one, and otherwise a token.
        password = access.token if user else None
        token = None if user else access.token
        hosts = [f"[{address}]" if ":" in address else address for address in addresses]
        client = Client()
        self._client = client
        self._last_error = None
        await client.connect(
            [f"{access.scheme}://{host}:{port or _DEFAULT_PORT}" for host in hosts],
            name="storectl",
            tls=self._tls,
            tls_hostname=name,
            user=user or None,
            password=password,
            token=token or None,
            error_cb=self._note_error,
            connect_timeout=int(SEND_SECONDS),
            allow_reconnect=False,
            max_reconnect_attempts=1,  # which also limits the attempts to connect at first
            reconnect_time_wait=0,
        )
        self._last_error = None  # that of another address
        return client

    async def _disconnect(self) -> None:
        client = self._client
        self._client = None
        if client is not None:
            await client.close()

    async def _note_error(self, error: Exception) -> None:
        self._last_error = error
