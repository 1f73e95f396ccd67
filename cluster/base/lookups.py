"""Looks up host names, so that a slow name server costs time and nothing else.

A lookup pauses the timeouts of cluster.base.timeouts, takes none of the threads that other work needs, and names the
host when it fails.
"""

import ipaddress
import socket
from collections.abc import Iterable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any

import trio

from cluster.base.timeouts import pausing_timeouts

# With its defaults, the resolver waits five seconds for each dead name server, and again for each search domain.
MAX_LOOKUP_SECONDS = 60.0
_THREADS = 32


class _Resolver(trio.abc.HostnameResolver):
    def __init__(self) -> None:
        self._threads = trio.CapacityLimiter(_THREADS)

    async def getaddrinfo(self, host: bytes | None, *arguments: Any, **options: Any) -> Any:
        """See socket.getaddrinfo. Trio calls it only for names, and not for numeric addresses."""
        name = (host or b"").decode()
        try:
            with pausing_timeouts(), trio.fail_after(MAX_LOOKUP_SECONDS):
                return await trio.to_thread.run_sync(
                    lambda: socket.getaddrinfo(host, *arguments, **options),
                    abandon_on_cancel=True,
                    limiter=self._threads,
                )
        except trio.TooSlowError:
            raise _overdue_lookup(name) from None
        except socket.gaierror as error:
            raise failed_lookup(name, error) from None

    async def getnameinfo(self, sockaddr: Any, flags: int) -> tuple[str, str]:
        """See socket.getnameinfo."""
        return await trio.to_thread.run_sync(
            socket.getnameinfo, sockaddr, flags, abandon_on_cancel=True, limiter=self._threads
        )


def install_resolver() -> None:
    """Makes the running event loop look up all names in this way."""
    trio.socket.set_custom_hostname_resolver(_Resolver())


def look_up(name: str) -> list[str]:
    """Returns the numeric addresses of a host, for a library that would look it up within its own timeouts.

    This blocks, and raises socket.gaierror.
    """
    with suppress(ValueError):
        ipaddress.ip_address(name)
        return [name]
    outcome: Future[Any] = Future()
    ask = partial(socket.getaddrinfo, name, None, type=socket.SOCK_STREAM)
    try:
        with pausing_timeouts():
            # Only a call in another thread can be given up.
            trio.lowlevel.start_thread_soon(ask, outcome.set_result)
            answers = outcome.result(timeout=MAX_LOOKUP_SECONDS).unwrap()
    except TimeoutError:
        raise _overdue_lookup(name) from None
    except socket.gaierror as error:
        raise failed_lookup(name, error) from None
    except UnicodeError:
        raise failed_lookup(name, socket.gaierror(socket.EAI_NONAME, "invalid name")) from None
    return [socket_address[0] for *_, socket_address in answers]


def look_up_any(names: Iterable[str]) -> dict[str, list[str]]:
    """Like `look_up`, for servers that can replace each other. A failure is raised only if no name has an address."""
    addresses = {}
    failures = []
    for name in dict.fromkeys(names):
        try:
            addresses[name] = look_up(name)
        except socket.gaierror as error:
            failures.append(error)
    if failures and not addresses:
        raise failures[0]
    return addresses


def failed_lookup(name: str, error: socket.gaierror) -> socket.gaierror:
    """Returns an error like that of the resolver, whose `strerror` also names the host."""
    return socket.gaierror(error.errno, f"the lookup of {name} has failed: {error.strerror}")


def _overdue_lookup(name: str) -> socket.gaierror:
    reason = f"the lookup of {name} has no result after {MAX_LOOKUP_SECONDS:.0f} s"
    return socket.gaierror(socket.EAI_AGAIN, reason)


def is_temporary_lookup_failure(error: OSError) -> bool:
    """Returns whether no name server has answered, so that nothing is known about the host."""
    return isinstance(error, socket.gaierror) and error.errno == socket.EAI_AGAIN
