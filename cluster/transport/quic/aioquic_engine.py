"""Adapts the reference engine aioquic: pure Python, correct, and more than ten times slower than qh3.

Private names of aioquic are used, for client certificates and for withheld credit: the tests try every pair of engines.
"""

import copy
import ssl

from aioquic import tls
from aioquic._buffer import Buffer
from aioquic.quic import events
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import END_STATES, QuicConnection
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from cluster.transport.quic.engine import ALPN, IDLE_SECONDS, Address
from cluster.transport.tls.identity import PeerCredentials

_WINDOW = 256 << 10  # it grows to sixteen times as much, which must fit into the socket's buffer


class AioquicConnection(QuicConnection):
    """See engine.Connection."""

    def receive(self, data: bytes, segment: int, address: Address, now: float) -> None:
        """See Connection."""
        for at in range(0, len(data), segment):
            self.receive_datagram(data[at : at + segment], address, now)

    def send_stream_data(
        self, stream_id: int, data: bytes | memoryview, end_stream: bool = False
    ) -> None:
        """See Connection."""
        super().send_stream_data(stream_id, bytes(data), end_stream)

    @property
    def end_reason(self) -> str | None:
        """See Connection."""
        if not self._close_pending and self._state not in END_STATES:
            return None
        return (self._close_event and self._close_event.reason_phrase) or ""

    @property
    def buffered(self) -> int:
        """See Connection."""
        return sum(
            len(stream.sender._buffer)  # noqa: SLF001
            for stream in self._streams.values()
        )

    @property
    def peer_certificate(self) -> bytes | None:
        """See Connection."""
        certificate = self.tls._peer_certificate  # noqa: SLF001
        if certificate is None:
            return None
        return certificate.public_bytes(serialization.Encoding.DER)

    def _initialize(self, peer_cid: bytes) -> None:
        super()._initialize(peer_cid)
        if not self._is_client:
            self.tls.__class__ = _AskingContext
            self.tls._request_client_certificate = True  # noqa: SLF001


class _AskingContext(tls.Context):
    """The TLS context of a server that requires a certificate of the client."""

    def _server_handle_certificate(self, input_buf: Buffer) -> None:
        super()._server_handle_certificate(input_buf)
        if self._peer_certificate is None:
            raise tls.AlertBadCertificate("a client certificate is required")


class AioquicEngine:
    """See engine.Engine."""

    name = "aioquic"
    events = events
    max_datagram = 16000  # above 16383 it sends frames that cannot be parsed

    def __init__(self, credentials: PeerCredentials) -> None:
        self._client, self._server = _configure(credentials, True), _configure(credentials, False)

    def dial(self, datagram_bytes: int) -> AioquicConnection:
        """See Engine."""
        return AioquicConnection(configuration=_sized(self._client, datagram_bytes))

    def accept(self, destination: bytes, datagram_bytes: int) -> AioquicConnection:
        """See Engine."""
        return AioquicConnection(
            configuration=_sized(self._server, datagram_bytes),
            original_destination_connection_id=destination,
        )


def _configure(credentials: PeerCredentials, is_client: bool) -> QuicConfiguration:
    return QuicConfiguration(
        is_client=is_client, alpn_protocols=[ALPN], idle_timeout=IDLE_SECONDS, max_data=_WINDOW, max_stream_data=_WINDOW,
        # The handshake proves that the peer has the key of its certificate; whose that is, we judge ourselves.
        verify_mode=ssl.CERT_NONE,
        certificate=x509.load_pem_x509_certificate(credentials.certificate),
        private_key=serialization.load_pem_private_key(credentials.key, None),
    )  # fmt: skip


def _sized(configuration: QuicConfiguration, datagram_bytes: int) -> QuicConfiguration:
    sized = copy.copy(configuration)
    sized.max_datagram_size = datagram_bytes
    return sized
