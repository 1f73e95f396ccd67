"""Path MTU discovery (RFC 8899) and validation of the client's address, both before the QUIC handshake.

    PROBE   0x01 ‖ "size" ‖ padding                    at least 1200 bytes
    ECHO    0x03 ‖ "size" ‖ cookie(8) ‖ padding        as long as the probe
    PROOF   0x02 ‖ "size" ‖ cookie(8) ‖ size(2)        the echo of that size has arrived

These datagrams start with two zero bits, which a QUIC packet never does (RFC 9000, section 17). Only a PROBE is
answered, so two nodes cannot answer each other in a loop. The cookie proves that the client can receive at its source
address (RFC 9000, section 8.1), and no handshake starts without it.
"""

import hashlib
import hmac
from collections import OrderedDict
from random import Random
from typing import Final

import msgspec
import trio

from cluster.transport.quic.udp import Address, UdpSocket

SIZES: Final = (16000, 8900, 4000, 1452, 1200)  # above 16383 bytes aioquic writes invalid frames
MIN_DATAGRAM: Final = 1200  # RFC 9000, section 14
_PROBE = b"\x01size"
_PROOF = b"\x02size"
_ECHO = b"\x03size"
_COOKIE = slice(5, 13)
_PROOF_BYTES = 15
_ATTEMPT_SECONDS = (0.15, 0.3, 0.6)  # short, because TCP is tried next and QUIC again later
_MAX_VALIDATED = 4096


class ProbeResponder:
    """The server side, which answers probes statelessly and remembers the most recently validated addresses."""

    def __init__(self, rng: Random) -> None:
        self._key = rng.randbytes(32)
        self._validated: OrderedDict[Address, int] = OrderedDict()

    def answer(self, data_untrusted: bytes, address: Address) -> bytes | None:
        """Returns the reply to a non-QUIC datagram, if any. It is never longer, which prevents amplification."""
        if data_untrusted.startswith(_PROBE) and len(data_untrusted) >= MIN_DATAGRAM:
            return (_ECHO + self._cookie(address)).ljust(len(data_untrusted), b"\0")
        is_proof = data_untrusted.startswith(_PROOF) and len(data_untrusted) == _PROOF_BYTES
        if is_proof and hmac.compare_digest(data_untrusted[_COOKIE], self._cookie(address)):
            size = int.from_bytes(data_untrusted[_COOKIE.stop :], "big")
            self._validated[address] = min(max(MIN_DATAGRAM, size), SIZES[0])
            if len(self._validated) > _MAX_VALIDATED:
                self._validated.popitem(last=False)
        return None

    def take(self, address: Address) -> int | None:
        """Consumes the proof of an address. Returns its datagram size in bytes, or None if it has sent no proof."""
        return self._validated.pop(address, None)

    def _cookie(self, address: Address) -> bytes:
        """Returns eight bytes that only this server can compute for an address, and that it sends only there."""
        return hashlib.blake2b(repr(address).encode(), key=self._key, digest_size=8).digest()


class ProbedPath(msgspec.Struct, frozen=True):
    """A connected socket whose peer has answered a probe."""

    udp: UdpSocket
    peer: Address
    size: int  # of the largest datagram that passes both ways, in bytes
    cookie: bytes

    def send_proof(self) -> None:
        """Sends the PROOF, after which the peer accepts a handshake from this socket."""
        self.udp.send(_PROOF + self.cookie + self.size.to_bytes(2, "big"), self.peer)


async def probe_path(udp: UdpSocket, peer: Address) -> ProbedPath | None:
    """Sends probes of all sizes at once. Returns None if no echo arrives within about a second.

    The socket must be connected, and no other task may read from it.
    """
    limit = udp.path_limit
    sizes = [size for size in SIZES if size <= limit] or [MIN_DATAGRAM]
    best = 0
    cookie = b""
    for seconds in _ATTEMPT_SECONDS:
        for size in sizes:
            udp.send(_PROBE.ljust(size, b"\0"), peer)
        with trio.move_on_after(seconds):
            while best < sizes[0] and not udp.is_refused:
                await udp.wait_readable()
                data, _ = udp.receive() or (b"", peer)
                if data.startswith(_ECHO) and len(data) in sizes and len(data) > best:
                    best = len(data)
                    cookie = data[_COOKIE]
        if best or udp.is_refused:
            break
    return ProbedPath(udp, peer, best, cookie) if best else None
