"""Encodes bodies as SDKs do by default, as aws-chunked with signed chunks and a signed checksum trailer."""

import base64
import hashlib
import hmac
import re
import zlib

from s3.bodies.aws_chunked import SIGNED_TRAILER
from s3.signatures.sigv4 import EMPTY_SHA256, signing_key
from tests.bench.load import signed

CHUNK_BYTES = 64 << 10
_CRC32 = b"x-amz-checksum-crc32"
_SIGNED_HEAD = re.compile(
    rb"x-amz-date: (\S+).*Credential=[^/]+/([^,]+),.*Signature=([0-9a-f]{64})", re.DOTALL
)


class ChunkedBody:
    """A body that many requests share: it is cut and hashed once, and signed for each of them."""

    def __init__(self, body, checksum=None):
        self.size = len(body)
        pieces = [
            memoryview(body)[at : at + CHUNK_BYTES] for at in range(0, self.size, CHUNK_BYTES)
        ]
        self.chunks = [(piece, hashlib.sha256(piece).hexdigest()) for piece in [*pieces, b""]]
        crc = base64.b64encode(zlib.crc32(body).to_bytes(4, "big"))
        self.name, self.value = checksum if checksum is not None else (_CRC32, crc)
        self.length = sum(map(len, self.buffers(b"", "", "", "")))

    def request(self, endpoint, keys, path):
        """Returns the buffers of a signed PUT."""
        headers = [
            (b"content-encoding", b"aws-chunked"), (b"x-amz-trailer", self.name),
            (b"x-amz-decoded-content-length", b"%d" % self.size),
        ]  # fmt: skip
        head, _ = signed(
            endpoint, keys, "PUT", path, headers=headers, digest=SIGNED_TRAILER, length=self.length
        )
        date, scope, seed = (part.decode() for part in _SIGNED_HEAD.search(head).groups())
        key = signing_key(keys[1], *scope.split("/")[:2])
        return [head, *self.buffers(key, date, scope, seed)]

    def buffers(self, key, date, scope, signature):
        """Returns the encoded body, with a signature chain that starts at the head's
        `signature`.
        """

        def sign(kind, *lines):
            text = "\n".join((f"AWS4-HMAC-SHA256-{kind}", date, scope, signature, *lines))
            return hmac.digest(key, text.encode(), "sha256").hex()

        buffers = []
        for piece, digest in self.chunks:
            signature = sign("PAYLOAD", EMPTY_SHA256, digest)
            buffers += [b"%x;chunk-signature=%s\r\n" % (len(piece), signature.encode()), piece]
            if piece:
                buffers.append(b"\r\n")
        line = self.name + b":" + self.value
        signature = sign("TRAILER", hashlib.sha256(line + b"\n").hexdigest())
        return [*buffers, line + b"\r\nx-amz-trailer-signature:%s\r\n\r\n" % signature.encode()]
