"""What the senders of all kinds of targets have in common."""

import socket
import ssl
from collections.abc import Callable
from typing import Protocol

import msgspec
import trio

from cluster.base.lookups import look_up_any
from cluster.base.timeouts import move_on_after_waiting
from cluster.base.tls_client import trust_authorities
from ext.notifications.api import TargetSettings

SEND_SECONDS = 10.0  # for which a client library waits for the target
PARALLEL_SENDS = 16  # to one target, from one node


class Notification(msgspec.Struct, frozen=True):
    """One message for a target.

    Attributes:
        id: The same in every attempt and on every node, so that a receiver can recognize a duplicate.
        subject: "BUCKET/KEY". Messages with the same subject are sent in order.
        body: The JSON document.
    """

    id: str
    subject: str
    body: bytes


class DeliveryError(Exception):
    """The target has not confirmed a message. The text never contains a secret."""


class TargetDownError(DeliveryError):
    """The fault is not that of the message: the target cannot be reached, is overloaded, or refuses the credential."""


class MessageFailedError(DeliveryError):
    """The target has failed while it handled the message, which may or may not be the message's fault."""


class MessageRefusedError(DeliveryError):
    """The target says that the message itself is unacceptable."""


def split_host(host: str) -> tuple[str, str]:
    """Splits HOST[:PORT] into a name or an address without brackets, and a port that may be empty."""
    if host.startswith("["):
        address, _, port = host[1:].partition("]")
        return address, port.removeprefix(":")
    name, _, port = host.partition(":")
    return name, port


class TargetAccess:
    """The name and the settings of a target, with its decrypted secrets. See AddTarget."""

    def __init__(
        self, settings: TargetSettings, token: str, signing_secret: str, name: str = ""
    ) -> None:
        self.name = name
        self.settings = settings
        self.token = token
        self.signing_secret = signing_secret

    @property
    def scheme(self) -> str:
        """The scheme of the URL."""
        return self.settings.url.partition("://")[0]

    @property
    def hosts(self) -> list[str]:
        """The HOST:PORT pairs of a URL that has no path."""
        return self.settings.url.partition("://")[2].split(",")

    def look_up_hosts(self) -> dict[str, list[str]]:
        """Returns the numeric addresses for the names in `hosts` that have any. Blocks, and raises TargetDownError."""
        try:
            return look_up_any(split_host(host)[0] for host in self.hosts)
        except socket.gaierror as error:
            raise TargetDownError(error.strerror) from error

    def tls_context(self) -> ssl.SSLContext:
        """Returns a context that verifies the target's certificate. Blocking, because it may read the system's."""
        return trust_authorities(self.settings.ca_certificates)


class Sender(Protocol):
    """The connections to one target. The constructor runs in a thread, and must not wait for the target."""

    async def send(self, message: Notification, now: float) -> None:
        """Returns when the target has confirmed the message. Raises DeliveryError. `now` is in seconds since 1970."""
        ...

    async def aclose(self) -> None:
        """Closes the connections."""
        ...


async def send_in_time(sender: Sender, message: Notification, now: float) -> None:
    """Like `Sender.send`, but also gives up on a target that keeps answering too slowly for the library to notice."""
    async with move_on_after_waiting(3 * SEND_SECONDS):
        return await sender.send(message, now)
    raise TargetDownError(f"it has not answered within {3 * SEND_SECONDS:g} seconds")


class SenderThreads:
    """The worker threads of one sender, so that a target that hangs takes none from the rest of the node."""

    def __init__(self) -> None:
        self._limiter = trio.CapacityLimiter(PARALLEL_SENDS + 1)  # and one to close

    async def run[T](self, work: Callable[[], T]) -> T:
        """Runs a blocking call. If this is cancelled, the call continues until its own time limit."""
        return await trio.to_thread.run_sync(work, limiter=self._limiter, abandon_on_cancel=True)
