"""Opens TCP listeners for a HOST:PORT setting, over IPv4 and IPv6 at once."""

import socket
from collections.abc import Sequence
from ipaddress import IPv6Address, ip_address

import trio

from cluster.base.binding import bind_listeners, passive_query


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
    addresses = await trio.socket.getaddrinfo(*passive_query(host))
    return adopt_listeners(bind_listeners(addresses, port))


def adopt_listeners(sockets: Sequence[socket.socket]) -> list[trio.SocketListener]:
    """Returns listeners that own these listening sockets."""
    return [trio.SocketListener(trio.socket.from_stdlib_socket(sock)) for sock in sockets]


def bound_port(listeners: Sequence[trio.SocketListener]) -> int:
    """Returns the port that the listeners share."""
    return int(listeners[0].socket.getsockname()[1])


def listener_url(host: str, port: int, *, is_secure: bool) -> str:
    """Returns the URL at which a client on this machine reaches a listener."""
    shown = "127.0.0.1" if host in {"", "0.0.0.0", "::"} else host  # noqa: S104 - compared, not bound
    if ":" in shown:
        shown = f"[{shown}]"
    scheme = "https" if is_secure else "http"
    return f"{scheme}://{shown}:{port}"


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
    if parsed.ipv4_mapped is not None:
        return str(parsed.ipv4_mapped)
    network = IPv6Address(int(parsed) >> 64 << 64)
    return f"{network}/64"
