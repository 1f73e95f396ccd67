"""A minimal S3 client on http.client for fault tests, which exposes every response status."""

import contextlib
import datetime as dt
import hashlib
import http.client
import re
import ssl
import time
import urllib.parse
from collections.abc import Mapping

from s3.errors import CODES
from s3.protocol.messages import Headers, RequestHead
from s3.signatures.sigv4 import sign_request

_REUSE_SECONDS = 45  # a node closes a connection that has been idle for a minute


def trusting_context() -> ssl.SSLContext:
    """Returns a client's TLS context that accepts any certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def connect_to(endpoint: str, timeout: float) -> http.client.HTTPConnection:
    """Returns a connection to an http:// or https:// URL."""
    url = urllib.parse.urlsplit(endpoint)
    if url.scheme == "https":
        return http.client.HTTPSConnection(url.netloc, timeout=timeout, context=trusting_context())
    return http.client.HTTPConnection(url.netloc, timeout=timeout)


class Client:
    """One connection to a node."""

    def __init__(self, endpoint: str, access_key: str, secret_key: str) -> None:
        self.host = urllib.parse.urlsplit(endpoint).netloc
        self.keys = {"access_key": access_key, "secret": secret_key}
        self.connection = connect_to(endpoint, timeout=120)
        self._asked_at = time.monotonic()

    def close(self) -> None:
        self.connection.close()

    def ask(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        query: str = "",
        headers: Mapping[str, str] | None = None,
    ) -> tuple[int, dict[str, str], bytes]:
        """Returns the status, headers and body. Raises OSError or HTTPException without a reply."""
        sent = self.sign(method, path, body, query, headers)
        target = urllib.parse.quote(path) + (f"?{query}" if query else "")
        if time.monotonic() - self._asked_at > _REUSE_SECONDS:
            self.connection.close()  # the request opens a new one
        self._asked_at = time.monotonic()
        try:
            self.connection.request(method, target, body=body, headers=sent)
            answer = self.connection.getresponse()
            status, received = answer.status, answer.read()
            if answer.chunked and (error := re.search(rb"<Error><Code>(.*?)<", received)):
                status = CODES[error[1].decode()][
                    0
                ]  # a slow copy or completion has failed after its 200
            return status, {n.lower(): v for n, v in answer.getheaders()}, received
        except OSError, http.client.HTTPException:
            self.connection.close()
            raise

    def begin(self, method: str, path: str, body: bytes, sent: int) -> http.client.HTTPConnection:
        """Sends the head and `sent` bytes of the body. Returns the connection for the remainder."""
        self.connection.putrequest(method, urllib.parse.quote(path), skip_host=True)
        for name, value in self.sign(method, path, body).items():
            self.connection.putheader(name, value)
        self.connection.putheader("Content-Length", str(len(body)))
        self.connection.endheaders(body[:sent])
        return self.connection

    def sign(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        query: str = "",
        headers: Mapping[str, str] | None = None,
    ) -> dict[str, str]:
        """Returns the signed headers of a request."""
        items = [(b"host", self.host.encode())] + [
            (n.lower().encode(), v.encode()) for n, v in (headers or {}).items()
        ]
        head = RequestHead(
            method=method,
            path=urllib.parse.quote(path).encode(),
            query=query.encode(),
            headers=Headers(items),
            remote="",
        )
        date = dt.datetime.now(dt.UTC).strftime("%Y%m%dT%H%M%SZ")
        signed = sign_request(
            head,
            **self.keys,
            region="us-east-1",
            amz_date=date,
            payload=hashlib.sha256(body).hexdigest(),
        )
        return {name.decode(): value.decode() for name, value in [*items, *signed]}


def client_of(node) -> contextlib.closing[Client]:
    """Returns a context manager for a new connection with the root key of a node."""
    return contextlib.closing(Client(node.endpoint, node.access_key, node.secret_key))


def ask(node, method: str, path: str, body: bytes = b"") -> tuple[int, bytes]:
    """Sends one request on a new connection, and returns the status and the body."""
    with client_of(node) as client:
        status, _, received = client.ask(method, path, body)
    return status, received
