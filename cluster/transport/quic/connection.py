"""Configures aioquic for connections between nodes, on which both sides present a certificate.

aioquic has no public interface for the length of its send queue, or for the size of a handshake. This module is the
only one that uses its private names. pyproject.toml therefore bounds its version, and cluster.transport.quic.self_test
checks at each start that they still work.
"""

import logging
import ssl
from typing import Final

from aioquic.quic import connection as aioquic_connection
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from aioquic.quic.events import HandshakeCompleted, QuicEvent
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from cluster.transport.tls.contexts import PEER_ALPN
from cluster.transport.tls.identity import PeerCredentials

_IDLE_SECONDS: Final = 600.0  # cluster.transport.links closes a silent connection sooner
_WINDOW_BYTES: Final = 256 << 10  # may grow sixteenfold, and must still fit the socket buffer

# Without a handler, Python prints aioquic's warning about each failed handshake into the node's log, in another format.
logging.getLogger("quic").addHandler(logging.NullHandler())
# aioquic fills the gap before a piece of a handshake, so one datagram of a stranger would take 512 KiB. Our handshakes
# have a few KiB, and RFC 9000, section 7.5, asks for at least four.
aioquic_connection.MAX_PENDING_CRYPTO = 16 << 10


class MutualTlsConnection(QuicConnection):
    """A QUIC connection whose handshake proves that each side holds the private key of its certificate.

    It does not verify the certificate chain. The caller must pass `peer_certificate` to Keyring.verify.
    """

    def __init__(
        self, credentials: PeerCredentials, datagram_bytes: int, destination: bytes | None = None
    ) -> None:
        """A server passes the destination connection id of the client's first packet. A client passes None."""
        configuration = QuicConfiguration(
            is_client=destination is None,
            alpn_protocols=[PEER_ALPN],
            idle_timeout=_IDLE_SECONDS,
            max_data=_WINDOW_BYTES,
            max_stream_data=_WINDOW_BYTES,
            max_datagram_size=datagram_bytes,
            verify_mode=ssl.CERT_OPTIONAL,  # a server asks for a certificate; see `next_event`
            certificate_verifier=lambda _chain, _name: None,
            certificate=x509.load_pem_x509_certificate(credentials.certificate),
            private_key=serialization.load_pem_private_key(credentials.key, None),
        )
        super().__init__(
            configuration=configuration, original_destination_connection_id=destination
        )
        self.peer_certificate: bytes | None = None  # as DER, once the handshake is complete

    def next_event(self) -> QuicEvent | None:
        """See QuicConnection. If the peer has no certificate, the connection closes without HandshakeCompleted."""
        event = super().next_event()
        if isinstance(event, HandshakeCompleted):
            if not event.peer_certificates:
                self.close(reason_phrase="a certificate is required")
                return None
            leaf = event.peer_certificates[0]
            self.peer_certificate = leaf.public_bytes(serialization.Encoding.DER)
        return event

    @property
    def end_reason(self) -> str | None:
        """The reason why the connection is closed or closing, or None if it is open."""
        return None if self.closing_event is None else self.closing_event.reason_phrase

    @property
    def buffered(self) -> int:
        """The number of stream bytes that the peer has not acknowledged."""
        return sum(len(stream.sender._buffer) for stream in self._streams.values())  # noqa: SLF001
