"""Publishes each message to a NATS subject. The client library needs asyncio, which gets a thread of its own."""

import asyncio  # noqa: TID251
import threading
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

from nats.aio.client import Client
from nats.errors import ConnectionClosedError, Error, MaxPayloadError
from nats.js.errors import APIError

from cluster.base.lookups import SLOW_LOOKUP_SECONDS
from ext.notifications.senders.base import (
    SEND_SECONDS,
    MessageRefusedError,
    Notification,
    SenderThreads,
    TargetAccess,
    TargetDownError,
)

_TOO_LARGE_FOR_STREAM = 10054  # JSStreamMessageExceedsMaximumErr


class NatsSender:
    """A Sender that sets the header Nats-Msg-Id, by which JetStream drops duplicates.

    The library's own reconnection is off, because it would buffer messages and report them as sent.
    """

    def __init__(self, access: TargetAccess) -> None:
        self._access = access
        self._threads = SenderThreads()
        self._tls = access.tls_context() if access.scheme == "tls" else None
        self._client: Client | None = None
        self._last_error: Exception | None = None  # that the library has reported on its own
        self._connecting = asyncio.Lock()
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._run_loop, name="nats", daemon=True).start()

    async def send(self, message: Notification, now: float) -> None:
        """See Sender."""
        try:
            await self._call(self._publish(message))
        except (Error, OSError, EOFError) as error:
            is_too_large = isinstance(error, APIError) and error.err_code == _TOO_LARGE_FOR_STREAM
            if is_too_large or isinstance(error, MaxPayloadError):
                raise MessageRefusedError(str(error)) from error
            cause = self._last_error or error
            raise TargetDownError(str(cause) or type(cause).__name__) from error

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

    async def _publish(self, message: Notification) -> None:
        client = await self._connect()
        settings = self._access.settings
        headers = {"Nats-Msg-Id": message.id}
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
        except (APIError, MaxPayloadError):
            raise  # the connection is in order
        except BaseException:
            if client is self._client:
                await self._disconnect()
            raise

    async def _connect(self) -> Client:
        async with self._connecting:
            if self._client is None or not self._client.is_connected:
                await self._disconnect()
                access = self._access
                user = access.settings.user
                # The secret is the password of the user if there is one, and otherwise a token.
                password = access.token if user else None
                token = None if user else access.token
                self._client = Client()
                self._last_error = None
                await self._client.connect(
                    [f"{access.scheme}://{host}" for host in access.hosts],
                    name="storectl",
                    tls=self._tls,
                    user=user or None,
                    password=password,
                    token=token or None,
                    error_cb=self._note_error,
                    connect_timeout=int(SEND_SECONDS + SLOW_LOOKUP_SECONDS),
                    allow_reconnect=False,
                    max_reconnect_attempts=1,  # which also limits the attempts to connect at first
                    reconnect_time_wait=0,
                )
                self._last_error = None  # that of another server
            return self._client

    async def _disconnect(self) -> None:
        client = self._client
        self._client = None
        if client is not None:
            await client.close()

    async def _note_error(self, error: Exception) -> None:
        self._last_error = error
