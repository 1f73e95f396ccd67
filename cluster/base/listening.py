"""Opens TCP listeners for a HOST:PORT setting, over IPv4 and IPv6 at once."""

import errno
import socket
from collections.abc import Sequence
from contextlib import ExitStack
from ipaddress import IPv6Address, ip_address

import trio

_BACKLOG = 1024  # connections that may wait to be accepted
_PORT_TRIES = 20  # attempts to find an ephemeral port that is free on every address
_NO_SUCH_FAMILY = frozenset({errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL})


async def open_listeners(host: str, port: int) -> list[trio.SocketListener]:
    """Opens one listener for each address of `host`, all with the same port.

    Each family has a socket of its own, so that IPv4 clients never appear under IPv4-mapped addresses (RFC 4291,
    2.5.5.2), which the address conditions of policies would not match.

    Args:
        host: A name or an address. "" and "::" stand for all addresses of both families, "0.0.0.0" for those of IPv4.
            An address that this machine lacks, for example because IPv6 is turned off, is left out.
        port: 0 takes a free port.

    Raises:
        OSError: The port is in use, or none of the addresses can be used.
    """
    found = await trio.socket.getaddrinfo(
        None if host in {"", "::"} else host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    addresses = list(dict.fromkeys(_numeric_host(sockaddr) for *_, sockaddr in found))
    for _ in range(0 if port else _PORT_TRIES):
        try:
            return await _open_each(addresses, port)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    return await _open_each(addresses, port)


def bound_port(listeners: Sequence[trio.SocketListener]) -> int:
    """Returns the port that the listeners share."""
    return int(listeners[0].socket.getsockname()[1])


def listener_url(host: str, port: int, *, is_secure: bool) -> str:
    """Returns the URL at which a client on this machine reaches a listener."""
    shown = "127.0.0.1" if host in {"", "0.0.0.0", "::"} else host  # noqa: S104 - compared, not bound
    return f"{'https' if is_secure else 'http'}://{f'[{shown}]' if ':' in shown else shown}:{port}"


def is_loopback_host(host: str) -> bool:
    """Returns whether a name, or an address without brackets, reaches only this machine."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def address_group(address: str) -> str:
    """Returns the key under which a client counts against per-address limits.

    For IPv6, that is the /64 network, because one host can use any address in it (RFC 8981). Anything else is returned
    unchanged.
    """
    if ":" not in address:
        return address
    try:
        parsed = IPv6Address(address)
    except ValueError:
        return address
    return str(parsed.ipv4_mapped or f"{IPv6Address(int(parsed) >> 64 << 64)}/64")


def _numeric_host(sockaddr: tuple[str | int | bytes, ...]) -> str:
    """Returns the address of a getaddrinfo result. A link-local IPv6 address keeps its zone (RFC 4007, 11)."""
    zone = sockaddr[3] if len(sockaddr) == 4 else 0
    return f"{sockaddr[0]!s}%{zone!s}" if zone else str(sockaddr[0])


async def _open_each(addresses: Sequence[str], port: int) -> list[trio.SocketListener]:
    listeners: list[trio.SocketListener] = []
    lacking: list[OSError] = []
    with ExitStack() as on_error:
        for address in addresses:
            try:
                (listener,) = await trio.open_tcp_listeners(port, host=address, backlog=_BACKLOG)
            except OSError as error:
                if error.errno not in _NO_SUCH_FAMILY:
                    raise
                lacking.append(error)
            else:
                on_error.callback(listener.socket.close)
                listeners.append(listener)
                port = bound_port(listeners)
        if not listeners:
            raise lacking[0]
        on_error.pop_all()
    return listeners
