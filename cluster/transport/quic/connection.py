"""Configures aioquic for connections between nodes, on which both sides present a certificate.

aioquic has no public interface for client certificates or for the length of its send queue. This module is the only
one that uses its private names, and the tests of the transport cover each of them.
"""

import ssl
from typing import Final

from aioquic import tls
from aioquic._buffer import Buffer
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import END_STATES, QuicConnection
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from cluster.transport.tls.contexts import PEER_ALPN
from cluster.transport.tls.identity import PeerCredentials

_IDLE_SECONDS: Final = 30.0  # cluster.transport.links closes a silent connection sooner
_WINDOW_BYTES: Final = 256 << 10  # may grow sixteenfold, and must still fit the socket buffer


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
            verify_mode=ssl.CERT_NONE,
            certificate=x509.load_pem_x509_certificate(credentials.certificate),
            private_key=serialization.load_pem_private_key(credentials.key, None),
        )
        super().__init__(
            configuration=configuration, original_destination_connection_id=destination
        )

    @property
    def end_reason(self) -> str | None:
        """The reason why the connection is closed or closing, or None if it is open.

        aioquic's own event arrives only after three probe timeouts (RFC 9000, section 10.2).
        """
        if not self._close_pending and self._state not in END_STATES:
            return None
        return (self._close_event and self._close_event.reason_phrase) or ""

    @property
    def buffered(self) -> int:
        """The number of stream bytes that the peer has not acknowledged."""
        return sum(len(stream.sender._buffer) for stream in self._streams.values())  # noqa: SLF001

    @property
    def peer_certificate(self) -> bytes | None:
        """The peer's certificate as DER, once the handshake is complete."""
        certificate = self.tls._peer_certificate  # noqa: SLF001
        return None if certificate is None else certificate.public_bytes(serialization.Encoding.DER)

    def _initialize(self, peer_cid: bytes) -> None:
        super()._initialize(peer_cid)
        if not self._is_client:
            self.tls.__class__ = _ServerContext
            self.tls._request_client_certificate = True  # noqa: SLF001


class _ServerContext(tls.Context):
    """A server TLS context that requires a client certificate."""

    def _server_handle_certificate(self, input_buf: Buffer) -> None:
        super()._server_handle_certificate(input_buf)
        if self._peer_certificate is None:
            raise tls.AlertBadCertificate("a client certificate is required")
