"""TLS on memory buffers, which the streams between nodes and the HTTPS server share. There is no I/O here."""

import ssl
import sys
from typing import Final

RECORD_BYTES: Final = 16 << 10


class TlsSession:
    """Write received ciphertext to `incoming`, and send what appears in `outgoing`.

    Attributes:
        tls: Does the handshake, and encrypts.
        has_ended: The peer has sent close_notify, after which OpenSSL consumes no input.
        partial_bytes: The ciphertext of an incomplete record that OpenSSL has taken from `incoming`.
    """

    def __init__(
        self, context: ssl.SSLContext, *, server_side: bool, server_name: str | None = None
    ) -> None:
        self.incoming = ssl.MemoryBIO()
        self.outgoing = ssl.MemoryBIO()
        self.tls = context.wrap_bio(
            self.incoming, self.outgoing, server_side=server_side, server_hostname=server_name
        )
        self.has_ended = False
        self.partial_bytes = 0

    def has_input(self) -> bool:
        """Returns whether received bytes have yet to be read. Asking is much cheaper than a read that fails."""
        return bool(self.incoming.pending or self.tls.pending())

    def decrypt_into(self, buffer: memoryview, max_records: int = sys.maxsize) -> int:
        """Fills a buffer from the complete records that have arrived, and returns the count. Raises ssl.SSLError."""
        filled = 0
        size = len(buffer)
        for _ in range(max_records):
            if filled == size or self.has_ended:
                break
            offered = self.incoming.pending
            if not (offered or self.tls.pending()):
                break
            try:
                # The type stubs do not know that read() returns a count when it is given a buffer.
                count: int = self.tls.read(RECORD_BYTES, buffer[filled:])  # type: ignore[assignment]
            except ssl.SSLWantReadError:
                self.partial_bytes += offered
                break
            except ssl.SSLZeroReturnError:
                count = 0
            filled += count
            self.partial_bytes = 0
            self.has_ended = not count
        return filled

    def decrypt(self, max_bytes: int = sys.maxsize) -> bytes:
        """Like `decrypt_into`, but it returns the data."""
        at_hand = self.incoming.pending + self.partial_bytes + self.tls.pending()
        buffer = memoryview(bytearray(min(max_bytes, at_hand)))
        return bytes(buffer[: self.decrypt_into(buffer)])
