"""Looks up host names for Trio, so that a slow name server costs time and nothing else.

A lookup pauses the timeouts of cluster.base.timeouts, takes none of the threads that other work needs, and names the
host when it fails.
"""

import socket
from typing import Any

import trio

from cluster.base.timeouts import pausing_timeouts

# With its defaults, the resolver waits five seconds for each of up to two dead name servers before it asks the third.
SLOW_LOOKUP_SECONDS = 10.0
_MAX_LOOKUP_SECONDS = 60.0  # each domain of a search list can take as long again
_THREADS = 32


class _Resolver(trio.abc.HostnameResolver):
    def __init__(self) -> None:
        self._threads = trio.CapacityLimiter(_THREADS)

    async def getaddrinfo(self, host: bytes | None, *arguments: Any, **options: Any) -> Any:
        """See socket.getaddrinfo. Trio calls it only for names, and not for numeric addresses."""
        name = (host or b"").decode()
        try:
            with pausing_timeouts(), trio.fail_after(_MAX_LOOKUP_SECONDS):
                return await trio.to_thread.run_sync(
                    lambda: socket.getaddrinfo(host, *arguments, **options),
                    abandon_on_cancel=True,
                    limiter=self._threads,
                )
        except trio.TooSlowError:
            reason = f"the lookup of {name} has no result after {_MAX_LOOKUP_SECONDS:.0f} s"
            raise socket.gaierror(socket.EAI_AGAIN, reason) from None
        except socket.gaierror as error:
            reason = f"the lookup of {name} has failed: {error.strerror}"
            raise socket.gaierror(error.errno, reason) from None

    async def getnameinfo(self, sockaddr: Any, flags: int) -> tuple[str, str]:
        """See socket.getnameinfo."""
        return await trio.to_thread.run_sync(
            socket.getnameinfo, sockaddr, flags, abandon_on_cancel=True, limiter=self._threads
        )


def install_resolver() -> None:
    """Makes the running event loop look up all names in this way."""
    trio.socket.set_custom_hostname_resolver(_Resolver())


def is_temporary_lookup_failure(error: OSError) -> bool:
    """Returns whether no name server has answered, so that nothing is known about the host."""
    return isinstance(error, socket.gaierror) and error.errno == socket.EAI_AGAIN
