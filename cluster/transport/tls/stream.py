"""TLS over a Trio stream, optimized for bulk data: all records that have arrived are decrypted in one step."""

import ssl
import sys
from typing import Final

import trio
from trio.abc import Stream

from cluster.transport.tls.session import TlsSession

_RECEIVE_BYTES: Final = 256 << 10


class TlsStream(Stream):
    """A TLS stream. Call `do_handshake` first. One task may send while another receives.

    Neither side sends close_notify. The protocols above mark their own ends, and treat the end of the stream as a lost
    connection, so truncation is detected. If a stranger sends one, that ends the stream: OpenSSL consumes no input
    after it, so any further bytes would pile up in memory.
    """

    def __init__(
        self,
        transport: Stream,
        context: ssl.SSLContext,
        *,
        server_side: bool = False,
        server_name: str | None = None,
    ) -> None:
        self._transport = transport
        self.session = TlsSession(context, server_side=server_side, server_name=server_name)

    @property
    def protocol(self) -> str | None:
        """The protocol negotiated by ALPN."""
        return self.session.tls.selected_alpn_protocol()

    @property
    def peer_certificate(self) -> bytes | None:
        """The peer's certificate, as DER."""
        return self.session.tls.getpeercert(binary_form=True)

    async def do_handshake(self) -> None:
        """Performs the handshake. Raises trio.BrokenResourceError or ssl.SSLError."""
        while True:
            failure = None
            is_done = False
            try:
                self.session.tls.do_handshake()
                is_done = True
            except ssl.SSLWantReadError:
                pass
            except ssl.SSLError as error:
                failure = error
            await self._flush()  # after a failure, this sends the alert
            if failure is not None:
                raise failure
            if is_done:
                return
            if not await self._receive_records():
                raise trio.BrokenResourceError("the connection was closed during the handshake")

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """See trio.abc.SendStream."""
        await self._transport.send_all(self.encrypt(data))

    def encrypt(self, data: bytes | bytearray | memoryview) -> bytes:
        """Encrypts data into TLS records, which must be sent in order. Raises trio.BrokenResourceError."""
        try:
            if data:
                self.session.tls.write(data)
        except ssl.SSLError as error:
            raise trio.BrokenResourceError(f"TLS failed: {error}") from error
        return self.session.outgoing.read()

    def decrypt(self, data_untrusted: bytes) -> bytes:
        """Decrypts received bytes, and returns the data of all complete records. Raises trio.BrokenResourceError."""
        self.session.incoming.write(data_untrusted)
        data = self._read(sys.maxsize)
        if self.session.has_ended:
            raise trio.BrokenResourceError("the peer has closed the TLS session")
        return data

    async def wait_send_all_might_not_block(self) -> None:
        """See trio.abc.SendStream."""
        await self._transport.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """See trio.abc.ReceiveStream."""
        limit = max_bytes or _RECEIVE_BYTES
        while True:
            data = self._read(limit)
            if data or self.session.has_ended:
                await trio.lowlevel.checkpoint()
                return data
            if not await self._receive_records():
                return b""

    def _read(self, limit: int) -> bytes:
        try:
            return self.session.decrypt(limit)
        except ssl.SSLError as error:
            raise trio.BrokenResourceError(f"TLS failed: {error}") from error

    async def _receive_records(self) -> bool:
        """Waits for more bytes. Returns False at the end of the stream."""
        data = await self._transport.receive_some(_RECEIVE_BYTES)
        self.session.incoming.write(data)
        return bool(data)

    async def _flush(self) -> None:
        """Sends the records that the TLS session has produced."""
        await self._transport.send_all(self.session.outgoing.read())

    async def aclose(self) -> None:
        """See trio.abc.AsyncResource."""
        await self._transport.aclose()
