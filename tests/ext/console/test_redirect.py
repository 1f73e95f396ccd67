"""A browser at the S3 port is sent to the console only where it can reach it."""

import pytest

from ext.console.redirect import redirect_to_listener
from s3.protocol.messages import Headers, RequestHead


def find_location(host, listener, *, accept="text/html,*/*", scheme="http"):
    headers = Headers([(b"host", host.encode()), (b"accept", accept.encode())])
    head = RequestHead(
        method="GET", path=b"/", query=b"", headers=headers, remote="", scheme=scheme
    )
    response = redirect_to_listener(head, scheme="http", host=listener, port=9001)
    return response and dict(response.headers)[b"Location"].decode()


@pytest.mark.parametrize(
    ("host", "listener", "location"),
    [
        ("store.example:9000", "", "http://store.example:9001"),
        ("[fd00::1]:9000", "::", "http://[fd00::1]:9001"),
        ("10.0.0.1:9000", "10.0.0.1", "http://10.0.0.1:9001"),
        ("localhost:9000", "127.0.0.1", "http://localhost:9001"),
        ("store.example:9000", "127.0.0.1", None),
        ("store.example:9000", "192.168.9.1", None),
        ("store.example:9001", "", None),
        ("evil.example/path", "", None),
    ],
)
def test_the_location_has_the_host_that_the_browser_has_used(host, listener, location):
    assert find_location(host, listener) == location


def test_neither_programs_nor_the_clients_of_a_tls_proxy_are_redirected():
    assert find_location("store.example", "", accept="*/*") is None
    assert find_location("store.example", "", scheme="https") is None
