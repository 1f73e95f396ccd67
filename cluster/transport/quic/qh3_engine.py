"""Adapts the engine qh3, which has a Rust core, and adds the check of client certificates to its TLS layer.

Private names of qh3 are used: `engines.QH3_VERSION` pins it, and the tests try every pair of engines.
"""

import copy
import logging
import ssl
from types import FunctionType
from typing import Any

from qh3 import tls
from qh3._hazmat import Buffer, Certificate, SignatureError, verify_with_public_key
from qh3.quic import events
from qh3.quic.configuration import QuicConfiguration
from qh3.quic.connection import QuicConnection
from qh3.quic.tls_bridge import QuicTlsBridge

from cluster.transport.quic.engine import ACK_SECONDS, ALPN, IDLE_SECONDS, Address
from cluster.transport.tls.identity import PeerCredentials

logging.getLogger("quic").setLevel(
    logging.CRITICAL
)  # it warns of every connection that a peer closes
_WINDOW = 4 << 20  # fixed, and common to all streams: 10 Gbit/s over 3 ms
_MAX_HANDSHAKE_MESSAGE = 16 << 10
_ECDSA_P256 = 0x0403


class Qh3Connection(QuicConnection):
    """See engine.Connection."""

    def receive(self, data: bytes, segment: int, address: Address, now: float) -> None:
        """See Connection."""
        if segment < len(data):
            self.receive_gro_buffer(data, segment, address, now)
        else:
            self.receive_datagram(data, address, now)

    def get_timer(self) -> float | None:
        """See Connection."""
        timer = None if self._core is None else self._core.get_timer()
        if timer is None:
            return None
        kind, due = timer
        return due + ACK_SECONDS if kind == "ack_application" else due

    @property
    def end_reason(self) -> str | None:
        """See Connection."""
        if self._core is None or self._core.state in {"first_flight", "connected"}:
            return None
        return (self._close_event and self._close_event.reason_phrase) or ""

    @property
    def buffered(self) -> int:
        """See Connection."""
        return self.get_send_buffer_size()

    @property
    def peer_certificate(self) -> bytes | None:
        """See Connection."""
        certificate = self.get_peercert()
        return None if certificate is None else certificate.public_bytes()

    def _drain_tls(self) -> None:
        parameters = self._tls.remote_transport_parameters if self._tls is not None else None
        if parameters is not None:
            # Clients of qh3 always announce 1472, whatever the path takes: datagrams to them would shrink to that.
            parameters.max_udp_payload_size = None
        super()._drain_tls()

    def _create_tls(self, remote_source_cid: bytes | None) -> QuicTlsBridge:
        bridge = super()._create_tls(remote_source_cid)
        if not self._is_client:
            bridge.tls.__class__ = _AskingContext
        return bridge


class Qh3Engine:
    """See engine.Engine."""

    name = "qh3"
    events = events
    max_datagram = 65000

    def __init__(self, credentials: PeerCredentials) -> None:
        self._client, self._server = _configure(credentials, True), _configure(credentials, False)

    def dial(self, datagram_bytes: int) -> Qh3Connection:
        """See Engine."""
        return Qh3Connection(configuration=_sized(self._client, datagram_bytes))

    def accept(self, destination: bytes, datagram_bytes: int) -> Qh3Connection:
        """See Engine."""
        return Qh3Connection(
            configuration=_sized(self._server, datagram_bytes),
            original_destination_connection_id=destination,
        )


def _configure(credentials: PeerCredentials, is_client: bool) -> QuicConfiguration:
    configuration = QuicConfiguration(
        is_client=is_client, alpn_protocols=[ALPN], idle_timeout=IDLE_SECONDS, probe_datagram_size=False,
        max_data=_WINDOW, max_stream_data=_WINDOW,
        # The handshake proves that the peer has the key of its certificate; whose that is, we judge ourselves.
        verify_mode=ssl.CERT_NONE,
    )  # fmt: skip
    configuration.load_cert_chain(credentials.certificate, credentials.key)
    return configuration


def _sized(configuration: QuicConfiguration, datagram_bytes: int) -> QuicConfiguration:
    sized = copy.copy(configuration)
    sized.max_datagram_size = datagram_bytes
    return sized


# -- client certificates


def _push_extensions_and_request(buffer: Buffer, extensions: Any) -> None:
    """Writes EncryptedExtensions and the CertificateRequest that follows them (RFC 8446, section 4.3.2)."""
    tls.push_encrypted_extensions(buffer, extensions)
    buffer.push_uint8(tls.HandshakeType.CERTIFICATE_REQUEST)
    with tls.push_block(buffer, 3):
        buffer.push_uint8(0)
        with tls.push_block(buffer, 2):
            buffer.push_uint16(tls.ExtensionType.SIGNATURE_ALGORITHMS)
            with tls.push_block(buffer, 2), tls.push_block(buffer, 2):
                buffer.push_uint16(_ECDSA_P256)


# The method with another push_encrypted_extensions: other users of qh3 in this process keep theirs.
_handle_hello = FunctionType(
    tls.Context._server_handle_hello.__code__,  # noqa: SLF001
    vars(tls) | {"push_encrypted_extensions": _push_extensions_and_request},
)


class _AskingContext(tls.Context):
    """The TLS context of a server that requires a certificate of the client. That of qh3 does not ask for one."""

    _held = b""
    _has_verified = False

    def _server_handle_hello(self, *arguments: Any) -> None:
        # Makes qh3 judge the client's Finished late, over what was really said.
        self._alps_negotiated = True
        _handle_hello(self, *arguments)

    def handle_message(self, input_data: bytes, output_buf: Any, epoch: int = -1) -> None:
        if self.state != tls.State.SERVER_EXPECT_FINISHED:
            super().handle_message(input_data, output_buf, epoch)
            return
        if epoch not in {-1, tls.Epoch.HANDSHAKE}:
            raise tls.AlertUnexpectedMessage
        self._held += input_data
        while len(self._held) >= 4:
            size = 4 + int.from_bytes(self._held[1:4], "big")
            if size > _MAX_HANDSHAKE_MESSAGE:
                raise tls.AlertBadCertificate("the message is too long")
            if len(self._held) < size:
                return
            message, self._held = self._held[:size], self._held[size:]
            self._take(message, output_buf, epoch)

    def _take(self, message: bytes, output: Any, epoch: int) -> None:
        """Handles the client's Certificate, CertificateVerify and Finished, in this order."""
        kind = message[0]
        assert self.key_schedule is not None
        if kind == tls.HandshakeType.CERTIFICATE and self._peer_certificate is None:
            chain = tls.pull_certificate(Buffer(data=message)).certificates
            if not chain:
                raise tls.AlertBadCertificate("a client certificate is required")
            try:
                self._peer_certificate = Certificate(chain[0][0])
            except ValueError as error:
                raise tls.AlertBadCertificate(str(error)) from error
            self.key_schedule.update_hash(message)
        elif kind == tls.HandshakeType.CERTIFICATE_VERIFY and self._peer_certificate is not None:
            self._check_signature(self._peer_certificate, message)
            self.key_schedule.update_hash(message)
        elif kind == tls.HandshakeType.FINISHED and self._has_verified:
            super().handle_message(message, output, epoch)
        else:
            raise tls.AlertUnexpectedMessage

    def _check_signature(self, certificate: Certificate, message: bytes) -> None:
        verify = tls.pull_certificate_verify(Buffer(data=message))
        if verify.algorithm != _ECDSA_P256 or self._has_verified:
            raise tls.AlertDecryptError("the signature is not what was asked for")
        assert self.key_schedule is not None
        signed = self.key_schedule.certificate_verify_data(b"TLS 1.3, client CertificateVerify")
        try:
            verify_with_public_key(
                certificate.public_key(), verify.algorithm, signed, verify.signature
            )
        except SignatureError as error:
            raise tls.AlertDecryptError(str(error)) from error
        self._has_verified = True
