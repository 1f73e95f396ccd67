"""A client that connects to a peer port over QUIC with an arbitrary certificate and key."""

import trio

from cluster.transport.quic.connection import MutualTlsConnection
from cluster.transport.quic.dial import _serve, find_path
from cluster.transport.quic.link import QuicLink
from cluster.transport.quic.pump import Pump


async def intrude(host, port, credentials, **changes):
    """Returns why the server has closed the connection. `changes` replace fields of aioquic's configuration."""
    path = await find_path(host, port)
    core, pump = MutualTlsConnection(credentials, path.size), Pump(path.udp)
    for name, value in changes.items():
        setattr(core.configuration, name, value)
    link, received = QuicLink(core, path.peer, pump.flush), []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_serve, pump, link)
        path.send_proof()
        link.connect()
        reason = await link.run(received.append, lambda: None)
        nursery.cancel_scope.cancel()
    assert not received
    return reason
