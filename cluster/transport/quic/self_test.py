"""Checks with handshakes in memory that the installed aioquic authenticates peers.

A certificate is public, so it identifies a node only if aioquic verifies the signature of the handshake (RFC 8446,
section 4.4.3).
"""

import aioquic
from cryptography.hazmat.primitives.asymmetric import ec

from cluster.base.errors import ConfigError
from cluster.transport.quic.connection import MutualTlsConnection
from cluster.transport.quic.path import MIN_DATAGRAM
from cluster.transport.tls.identity import PeerCredentials, to_der

_ADDRESS = ("192.0.2.1", 1)  # nothing is sent to it
_ROUND_TRIPS = 3
_TRIP_SECONDS = 0.01


def check_quic(credentials: PeerCredentials) -> None:
    """Raises ConfigError unless a peer is accepted exactly if it holds the key of its certificate.

    It takes about 15 ms of CPU time.
    """
    try:
        fault = _find_fault(credentials)
    except (AttributeError, TypeError) as error:
        fault = f"its interface has changed ({error})"
    if fault:
        raise ConfigError(
            f"aioquic {aioquic.__version__} cannot be used for connections between nodes, because {fault}. Install "
            "storectl again with its dependencies, so that pip chooses a supported version"
        )


def _find_fault(credentials: PeerCredentials) -> str:
    """Returns what is wrong with aioquic, or "" if nothing is."""
    client, server = _connect(credentials)
    _exchange(client, server)
    if {client.peer_certificate, server.peer_certificate} != {to_der(credentials.certificate)}:
        return "a handshake does not yield the certificates of both sides"
    client.send_stream_data(0, b"x")
    client.close(reason_phrase="done")
    if (client.buffered, client.end_reason) != (1, "done"):
        return "it does not report the state of a connection"
    for side in range(2):
        pair = _connect(credentials, forger=side)
        _exchange(*pair)
        if pair[1 - side].peer_certificate is not None:
            return "it accepts a certificate from a peer that does not have its key"
    return ""


def _connect(
    credentials: PeerCredentials, forger: int | None = None
) -> tuple[MutualTlsConnection, MutualTlsConnection]:
    """Returns a client that has begun its handshake, and its server. The one at index `forger` has a wrong key."""
    client = MutualTlsConnection(credentials, MIN_DATAGRAM)
    destination = client.original_destination_connection_id
    pair = client, MutualTlsConnection(credentials, MIN_DATAGRAM, destination)
    if forger is not None:
        pair[forger].configuration.private_key = ec.generate_private_key(ec.SECP256R1())
    client.connect(_ADDRESS, now=0.0)
    return pair


def _exchange(client: MutualTlsConnection, server: MutualTlsConnection) -> None:
    """Carries the datagrams of a handshake between the two sides, and takes their events."""
    for trip, (sender, receiver) in enumerate([(client, server), (server, client)] * _ROUND_TRIPS):
        now = trip * _TRIP_SECONDS
        for data, _ in sender.datagrams_to_send(now):
            receiver.receive_datagram(data, _ADDRESS, now)
        while receiver.next_event() is not None:
            pass
