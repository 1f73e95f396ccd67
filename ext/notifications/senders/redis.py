"""Appends each message to a Redis stream with XADD."""

from functools import partial

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from ext.notifications.senders.base import (
    SEND_SECONDS,
    Notification,
    SenderThreads,
    TargetAccess,
    TargetDownError,
)


class RedisSender:
    """A Sender whose entries have the fields `id`, `subject` and `message`."""

    def __init__(self, access: TargetAccess) -> None:
        settings = access.settings
        self._stream = settings.topic
        self._threads = SenderThreads()
        tls = {"ssl_ca_data": settings.ca_certificates or None, "ssl_check_hostname": True}
        self._client = redis.Redis.from_url(
            settings.url,
            username=settings.user or None,
            password=access.token or None,
            socket_timeout=SEND_SECONDS,
            socket_connect_timeout=SEND_SECONDS,
            retry=Retry(NoBackoff(), 0),
            **(tls if access.scheme == "rediss" else {}),
        )

    async def send(self, message: Notification, now: float) -> None:
        """See Sender. Redis has no error that depends on the message."""
        try:
            await self._threads.run(partial(self._append, message))
        except (redis.RedisError, OSError) as error:
            raise TargetDownError(f"{type(error).__name__}: {error}") from error

    async def aclose(self) -> None:
        """See Sender."""
        await self._threads.run(self._client.close)

    def _append(self, message: Notification) -> None:
        self._client.xadd(
            self._stream, {"id": message.id, "subject": message.subject, "message": message.body}
        )
