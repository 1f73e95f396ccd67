"""The socket of one HTTPS client, with TLS on memory buffers in the task of the connection (ADR 31).

An ssl.MemoryBIO never shrinks, and ciphertext cannot be given back to a response body. Both directions therefore work
in pieces, whose size bounds the memory of a connection.
"""

import ssl
from collections.abc import Sequence
from contextlib import suppress

import trio

from cluster.transport.tls.session import RECORD_BYTES, TlsSession
from s3.http.client_socket import ClientSocket, connection_lost
from s3.protocol.messages import BodyError

# These bound the work between two checkpoints, because a record may hold a single byte.
_RECORDS_PER_STEP = 32
_STEPS_PER_CHECKPOINT = 16


class TlsClientSocket(ClientSocket):
    """A ClientSocket that encrypts. Call `handshake` first.

    The stream may end without close_notify, because the framing of HTTP reveals a truncated request (RFC 9112, 9.8).
    """

    def __init__(self, sock: trio.socket.SocketType, context: ssl.SSLContext) -> None:
        super().__init__(sock)
        self._session = TlsSession(context, server_side=True)
        self._unsent: bytes | memoryview = b""  # ciphertext that precedes that of the session
        self._has_ended = False  # the client sends no more

    async def handshake(self) -> str:
        """See ClientSocket."""
        while (version := self._session.tls.version()) is None:
            data = await super().receive()
            if not data:
                raise BodyError("the client closed the connection during the TLS handshake")
            self._session.incoming.write(data)
            try:
                with suppress(ssl.SSLWantReadError):
                    self._session.tls.do_handshake()
            except ssl.SSLError as error:
                self._send_records()  # the alert that tells the client why
                raise connection_lost(error) from error
            await self.flush()
        return version.removeprefix("TLSv")

    async def receive(self, expected: int = 0) -> bytes:
        """See ClientSocket."""
        while True:
            await self._wait_for_input(expected)
            with memoryview(bytearray(self._piece_bytes)) as buffer:
                if (count := self._read_into(buffer)) is not None:
                    self._has_yielded = True
                    return bytes(buffer[:count])

    def send_some(self, buffers: Sequence[bytes | memoryview]) -> int:
        """See ClientSocket. It stops encrypting at the first piece that the kernel does not take completely."""
        if not self._send_records():
            return 0
        count = 0
        for buffer in buffers:
            view = memoryview(buffer)
            for start in range(0, len(view), self._piece_bytes):
                try:
                    count += self._session.tls.write(view[start : start + self._piece_bytes])
                except ssl.SSLError as error:
                    raise connection_lost(error) from error
                # A small buffer, such as the head of a response, shares a system call with the next one.
                if (
                    self._session.outgoing.pending > self._piece_bytes // 2
                    and not self._send_records()
                ):
                    return count
        self._send_records()
        return count

    async def flush(self) -> None:
        """See ClientSocket."""
        while not self._send_records():
            await self.wait_writable()

    def announce_end(self) -> None:
        """Sends close_notify (RFC 8446, 6.1), and does not wait for that of the client."""
        with suppress(ssl.SSLError):
            self._session.tls.unwrap()
        with suppress(BodyError):
            self._send_records()

    async def _wait_for_input(self, expected: int) -> None:
        if self._session.has_input() or self._has_ended:
            await trio.lowlevel.checkpoint()
        else:
            # OpenSSL may already hold most of one record.
            await self._wait_for_socket(max(0, expected - RECORD_BYTES))

    def _read_into(self, buffer: memoryview) -> int | None:
        filled = self._decrypt_into(buffer)
        received = 0
        for _ in range(_STEPS_PER_CHECKPOINT):
            if filled == len(buffer) or self._has_ended or self._session.has_input():
                break
            data = self._read()
            if data is None:
                break
            self._session.incoming.write(data)
            self._has_ended = not data
            received += len(data)
            filled += self._decrypt_into(buffer[filled:])
            # This bounds the work for records that hold no data.
            is_wasteful = received > 2 * (filled + self._piece_bytes)
            if len(data) < self._piece_bytes or is_wasteful:
                break
        # TLS answers some messages itself, such as a request to renegotiate.
        if not self._send_records() and self._session.outgoing.pending > self._piece_bytes:
            raise BodyError("the client does not read the answers to its TLS messages")
        return filled if filled or self._has_ended else None

    def _decrypt_into(self, buffer: memoryview) -> int:
        try:
            count = self._session.decrypt_into(buffer, _RECORDS_PER_STEP)
        except ssl.SSLError as error:
            raise connection_lost(error) from error
        self._has_ended |= self._session.has_ended
        return count

    def _send_records(self) -> bool:
        """Sends as much ciphertext as the kernel takes without waiting. Returns whether that was all."""
        while self._unsent or self._session.outgoing.pending:
            records = self._unsent or self._session.outgoing.read()
            count = super().send_some([records])
            if count < len(records):
                self._unsent = memoryview(records)[count:]
                return False
            self._unsent = b""
        return True
