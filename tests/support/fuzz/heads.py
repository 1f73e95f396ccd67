"""Fuzz targets for what a client can send without a secret: the bytes of a connection, and both signatures."""

import functools
import socket
from contextlib import nullcontext
from datetime import UTC, datetime
from urllib.parse import urlsplit

import botocore.auth
import trio
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from s3.answered import Answered
from s3.http.client_socket import ClientSocket
from s3.http.connection import Connection
from s3.http.guard import HeadError, parse_head
from s3.http.proxies import TrustedProxies
from s3.protocol.router import NOT_IMPLEMENTED
from s3.signatures.presigned import with_headers_of_query
from s3.signatures.sigv2 import SIGNED_PARAMETERS
from tests.support.fuzz.store import FuzzedStore
from tests.support.s3.client import Raw, route
from tests.support.s3.service import ACCESS, DATE, NOW, SECRET

PROXIES = TrustedProxies(["10.0.0.0/8"])
REQUESTS_PER_CONNECTION = 4  # each has a fixed cost that is far above that of its bytes
KEYS = Credentials(ACCESS, SECRET)
SIGNED_REQUESTS = [
    ("GET", "/bkt/a%20b?response-content-type=text%2Fplain&versionId=null", {}),
    ("PUT", "/bkt/k", {"x-amz-meta-colours": "red,green", "x-amz-acl": "private"}),
    ("PUT", "/bkt/k?partNumber=1&uploadId=x", {"x-amz-copy-source": "bkt/source"}),
    ("DELETE", "/bkt/k?tagging", {}),
]


def connection_seeds():
    yield b"GET /-/ready?maintenance=true HTTP/1.0\r\nConnection: keep-alive\r\n\r\n" * 2
    yield b"GET http://bkt.s3.test:80/\xc3\xa9?a=%20&b HTTP/1.1\r\nHost: h\r\nRange: bytes=1-\r\n\r\n"
    yield b"OPTIONS /bkt/k HTTP/1.1\r\nHost: h\r\nOrigin: http://o\r\nAccess-Control-Request-Method: PUT\r\n\r\n"
    yield b"PUT /bkt/k HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\nabc"
    yield (
        b"POST /bkt HTTP/1.1\r\nHost: h\r\nContent-Type: multipart/form-data; a=b; boundary=x\r\n"
        b"Transfer-Encoding: chunked\r\n\r\n3;a=b\r\n--x\r\n0\r\nTrailer: t\r\n\r\n"
    )
    yield (
        b'GET /bkt?list-type=2 HTTP/1.1\r\nHost: h\r\nForwarded: for="[::1]:1";proto=https;host=a, for=10.0.0.2\r\n'
        b"X-Forwarded-For: ::1, 10.0.0.2\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: a\r\n\r\n"
    )


def serve_connection(data):
    """The input is all that a trusted proxy sends on a connection. Returns whether no request was malformed."""

    async def scenario(store):
        ours, theirs = socket.socketpair()
        with theirs, trio.socket.from_stdlib_socket(ours) as sock:
            theirs.sendall(data)
            theirs.shutdown(socket.SHUT_WR)
            connection = Connection(
                ClientSocket(sock),
                store,
                "10.0.0.1",
                store.events.append,
                PROXIES.resolve,
                lambda *_, **__: None,
                _admit,
            )
            await connection.serve()
        return all(event.method != "-" for event in store.events if isinstance(event, Answered))

    return FuzzedStore.run(scenario)


def _admit(connection, _head):
    connection.is_leaving = connection.requests >= REQUESTS_PER_CONNECTION
    return nullcontext()


class _HeaderV2(botocore.auth.HmacV1Auth):
    def _get_date(self):
        return f"{datetime.fromtimestamp(NOW, UTC):%a, %d %b %Y %H:%M:%S} GMT"


class _QueryV2(botocore.auth.HmacV1QueryAuth):
    def _get_date(self):
        return str(int(NOW) + 60)


def _sign_version_4(signer, request):
    """Does what add_auth does, which would read the clock."""
    request.context["timestamp"] = DATE
    signer._modify_request_before_signing(request)
    to_sign = signer.string_to_sign(request, signer.canonical_request(request))
    signer._inject_signature_to_request(request, signer.signature(to_sign, request))


def _signed_heads(sign):
    for method, target, headers in SIGNED_REQUESTS:
        request = AWSRequest(method, f"http://h{target}", headers=headers)
        sign(request)
        url = urlsplit(request.url)
        lines = [f"{method} {url.path}?{url.query} HTTP/1.1", "Host: h"]
        lines += [f"{name}: {value}" for name, value in request.headers.items()]
        yield "\r\n".join(lines).encode()


@functools.cache
def version_4_seeds():
    in_header = botocore.auth.S3SigV4Auth(KEYS, "s3", "us-east-1")
    in_query = botocore.auth.S3SigV4QueryAuth(KEYS, "s3", "us-east-1")

    def as_javascript(request):  # that SDK moves headers into the URL
        for name, value in request.headers.items():
            request.params[name] = value
            del request.headers[name]
        _sign_version_4(in_query, request)

    signers = [functools.partial(_sign_version_4, one) for one in (in_header, in_query)]
    return [head for sign in (*signers, as_javascript) for head in _signed_heads(sign)]


@functools.cache
def version_2_seeds():
    return [head for kind in (_HeaderV2, _QueryV2) for head in _signed_heads(kind(KEYS).add_auth)]


def verify_version_4(data):
    return _verify(data, version_4_seeds(), lambda name: not name.startswith("X-Amz-"))


def verify_version_2(data):
    return _verify(data, version_2_seeds(), SIGNED_PARAMETERS.__contains__)


def _verify(data, seeds, is_signed):
    """The input is a head without its empty line. If it is authenticated, it must mean what one of the seeds means."""
    try:
        head = _parse(data)
    except HeadError:
        return False

    async def scenario(store):
        await store.handle(head, Raw(b""))
        answered = store.events[-1]
        return answered.access_key is not None and answered.operation != NOT_IMPLEMENTED

    is_authenticated = FuzzedStore.run(scenario)
    if is_authenticated:
        meaning = _meaning(head, is_signed)
        assert any(meaning == _meaning(_parse(seed), is_signed) for seed in seeds), meaning
    return is_authenticated


def _parse(data):
    return parse_head(data + b"\r\n\r\n", "client")[0]


def _meaning(head, is_signed):
    """Returns the operation, its object, and the parameters and headers that it would read."""
    head = with_headers_of_query(head)
    found = route(head, ("s3.test",))
    names = {name for name, _ in head.headers.items if name.startswith(b"x-amz-")}
    names -= {b"x-amz-cf-id", b"x-amz-content-sha256"}
    return (
        found.operation, found.bucket, found.key,
        {name: found.query.get(name) for name, _ in head.parameters if is_signed(name)},
        {name: head.headers.get(name).split() for name in names},
    )  # fmt: skip
