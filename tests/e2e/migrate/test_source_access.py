"""`storectl migrate` from a source that has temporary credentials, and that only a proxy can reach."""

import base64
import re
import select
import socket
import socketserver
import ssl
import threading
from contextlib import closing, contextmanager, suppress
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest

from tests.support.certificates import make_files
from tests.support.e2e.node import running_node
from tests.support.migrate.stores import connect, migration, run_to_end

pytestmark = pytest.mark.e2e
HOST = "source.test"  # only the proxy knows it
AUTHORIZATION = b"proxy-authorization: Basic " + base64.b64encode(b"ann:p@ss")


@contextmanager
def proxy(endpoint, tls):
    """Yields the address of a proxy that leads every request to `endpoint`. It ends the TLS of a tunnel itself."""
    address = urlsplit(endpoint)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            client = self.request
            head = client.recv(1 << 16, socket.MSG_PEEK)
            if AUTHORIZATION not in head:
                client.recv(1 << 16)
                client.sendall(b"HTTP/1.1 407 Who\r\ncontent-length: 0\r\n\r\n")
                return
            if head.startswith(f"CONNECT {HOST}:443 ".encode()):
                client.recv(1 << 16)
                client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                client = tls.wrap_socket(client, server_side=True)
            else:
                assert head.split()[1].startswith(f"http://{HOST}/".encode())
            server = socket.create_connection((address.hostname, address.port))
            with client, server, suppress(OSError):
                while True:
                    (ready, *_), _, _ = select.select([client, server], [], [])
                    if not (piece := ready.recv(1 << 16)):
                        return
                    piece = re.sub(rb"^(\w+) http://[^/]+", rb"\1 ", piece)
                    (server if ready is client else client).sendall(piece)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


@pytest.mark.long
def test_a_session_is_copied_through_a_proxy(tmp_path):
    make_files(tmp_path, host=HOST)
    certificate = tmp_path / "cert.pem"
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, tmp_path / "key.pem")
    with (
        running_node(tmp_path / "source", drives=1) as source,
        running_node(tmp_path / "target", drives=1) as target,
        proxy(source.endpoint, tls) as address,
        closing(connect(source)) as old,
        closing(connect(target)) as new,
        closing(connect(source, "sts")) as sts,
    ):
        own = {"RoleArn": "arn:xxx:xxx:xxx:xxxx", "RoleSessionName": "migration"}
        given = sts.assume_role(**own)["Credentials"]
        session = SimpleNamespace(
            access_key=given["AccessKeyId"], secret_key=given["SecretAccessKey"]
        )

        def run(scheme, proxy_url, token=given["SessionToken"]):
            url = f"{scheme}://{HOST}"
            command = migration(session, target, "--trust", certificate, source_url=url)
            command["env"] |= {f"{scheme}_proxy": proxy_url, "no_proxy": ""}
            command["env"] |= {"STORECTL_SOURCE_SESSION_TOKEN": token}
            done = run_to_end(command)
            assert "p%40ss" not in done.stdout + done.stderr
            return done.returncode, done.stderr

        for scheme in "http", "https":
            old.create_bucket(Bucket=scheme)
            old.put_object(Bucket=scheme, Key="a b", Body=b"data")
            assert run(scheme, f"http://ann:p%40ss@{address}") == (0, "")
            assert new.get_object(Bucket=scheme, Key="a b")["Body"].read() == b"data"
            assert "407" in run(scheme, address)[1]
        assert "HTTP_PROXY" in run("http", f"socks5://ann:p%40ss@{address}")[1]
        assert run("http", f"ann:p%40ss@{address}", token="wrong")[0] == 3
