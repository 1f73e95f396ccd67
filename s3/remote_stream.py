"""The byte stream of a client's connection, which can still be read after sending has failed or was given up.

A server that refuses a request may close the connection while its body is on the way. trio.SSLStream becomes unusable
once a write below it has failed or was cancelled, and the refusal would be lost. So writes end silently below TLS.
"""

import ssl

import httpcore2
import trio

SILENCE_SECONDS = 300.0  # without progress
_RECEIVE_BYTES = 64 << 10


class _Transport(trio.abc.Stream):
    """A TCP stream that discards what is sent after `stop_sending`, or after an error."""

    def __init__(self, stream: httpcore2.AsyncNetworkStream) -> None:
        self._stream = stream
        self._sending = trio.CancelScope()
        self.has_stopped_sending = False

    def stop_sending(self) -> None:
        self.has_stopped_sending = True
        self._sending.cancel()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        if self.has_stopped_sending:
            await trio.lowlevel.checkpoint()
            return
        self._sending = trio.CancelScope()
        try:
            with self._sending:
                await self._stream.write(bytes(data), SILENCE_SECONDS)
        except httpcore2.WriteError:
            self.has_stopped_sending = True

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        return await self._stream.read(max_bytes or _RECEIVE_BYTES)

    async def aclose(self) -> None:
        await self._stream.aclose()


class RemoteStream:
    """A connection with or without TLS. One task may read while another writes. Raises the errors of httpcore2."""

    def __init__(self, stream: httpcore2.AsyncNetworkStream) -> None:
        self._tcp = stream
        self._transport = _Transport(stream)
        self._stream: trio.abc.Stream = self._transport

    @property
    def has_stopped_sending(self) -> bool:
        """Whether anything that was written may have been discarded."""
        return self._transport.has_stopped_sending

    def stop_sending(self) -> None:
        """Ends the current write, and discards all later ones."""
        self._transport.stop_sending()

    def is_readable(self) -> bool:
        """Returns whether the server has sent anything, or has closed the connection."""
        return bool(self._tcp.get_extra_info("is_readable"))

    async def start_tls(self, context: ssl.SSLContext, host: str, seconds: float) -> None:
        """Makes the handshake. After a failure, the stream is closed."""
        stream = trio.SSLStream(
            self._transport, context, server_hostname=host, https_compatible=True
        )
        try:
            with trio.move_on_after(seconds):
                await stream.do_handshake()
                self._stream = stream
                return
            raise httpcore2.ConnectTimeout(f"no handshake in {seconds:.0f} s")
        except (trio.BrokenResourceError, httpcore2.ReadError) as error:
            raise httpcore2.ConnectError(str(error)) from error
        finally:
            if self._stream is not stream:
                await self.aclose()  # noqa: ASYNC102 - shields itself

    async def write(self, data: bytes) -> None:
        """Sends data, unless sending has stopped."""
        try:
            await self._stream.send_all(data)
        except trio.BrokenResourceError as error:
            raise httpcore2.WriteError(str(error)) from error

    async def read(self, max_bytes: int, seconds: float = SILENCE_SECONDS) -> bytes:
        """Returns the next data, or b"" at the end."""
        try:
            with trio.move_on_after(seconds):
                return bytes(await self._stream.receive_some(max_bytes))
        except trio.BrokenResourceError as error:
            raise httpcore2.ReadError(str(error)) from error
        raise httpcore2.ReadTimeout(f"no answer in {seconds:.0f} s")

    async def aclose(self) -> None:
        """Closes the connection, without waiting for the server."""
        with trio.CancelScope(shield=True):
            await self._transport.aclose()
