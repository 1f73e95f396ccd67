"""Binds listening TCP sockets. It needs no event loop, so that a port can be opened before Trio is loaded."""

import errno
import socket
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Any

_BACKLOG = 1024  # connections that may wait to be accepted
_PORT_TRIES = 20  # attempts to find an ephemeral port that is free on every address
_NO_SUCH_FAMILY = frozenset({errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL})
_AddressInfo = tuple[Any, ...]  # a result of getaddrinfo


def passive_query(host: str) -> tuple[str | None, int, int, int, int, int]:
    """Returns the arguments with which getaddrinfo finds the addresses of a listener."""
    name = None if host in {"", "::"} else host
    return name, 0, socket.AF_UNSPEC, socket.SOCK_STREAM, 0, socket.AI_PASSIVE


def bind_listeners(addresses: Sequence[_AddressInfo], port: int) -> list[socket.socket]:
    """Listens at the same port of each address. It does not block. See cluster.base.listening.open_listeners."""
    if port:
        return _bind_each(addresses, port)
    # The port that the kernel picks for the first address may be in use at another.
    for _ in range(_PORT_TRIES):
        try:
            return _bind_each(addresses, port)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    return _bind_each(addresses, port)


def _bind_each(addresses: Sequence[_AddressInfo], port: int) -> list[socket.socket]:
    """Listens at each address that this machine has. With port 0, all get the port that the first is given.

    Raises OSError if none of the addresses exists here, or if one fails for another reason. No socket stays open then.
    """
    sockets: list[socket.socket] = []
    unavailable: list[OSError] = []
    with ExitStack() as on_error:
        for address in dict.fromkeys(addresses):
            try:
                sockets.append(on_error.enter_context(_bind(address, port)))
            except OSError as error:
                if error.errno not in _NO_SUCH_FAMILY:
                    raise
                unavailable.append(error)
            else:
                port = sockets[0].getsockname()[1]
        if not sockets:
            raise unavailable[0]
        on_error.pop_all()
    return sockets


def _bind(address: _AddressInfo, port: int) -> socket.socket:
    """Returns a socket that listens at one address. An IPv6 socket does not accept IPv4 clients. Raises OSError."""
    family, kind, protocol, _, (host, _, *flow_and_zone) = address
    with ExitStack() as on_error:
        sock = on_error.enter_context(socket.socket(family, kind, protocol))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.bind((host, port, *flow_and_zone))
        sock.listen(_BACKLOG)
        on_error.pop_all()
    return sock
