"""Real servers that receive event notifications."""

import contextlib
import json
import socket
import ssl
import subprocess
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote_plus

from tests.support.waiting import block_until


def rules_xml(*targets: str, events=("s3:ObjectCreated:*",)) -> bytes:
    """Returns a configuration with one rule for each NAME:KIND."""
    named = "".join(f"<Event>{event}</Event>" for event in events)
    rules = "".join(
        f"<QueueConfiguration><Queue>arn:storectl:sqs::{target}</Queue>{named}</QueueConfiguration>"
        for target in targets
    )
    return f"<NotificationConfiguration>{rules}</NotificationConfiguration>".encode()


def key_in(body: bytes) -> str:
    """Returns the key that a message is about, or the name of the test event."""
    message = json.loads(body)
    return message.get("Event") or unquote_plus(message["Records"][0]["s3"]["object"]["key"])


class Post(NamedTuple):
    path: str
    headers: dict[str, str]
    body: bytes


class Receiver:
    """A webhook. `answer` returns the status for the key of a message. `accepted` are the requests that got 200."""

    def __init__(
        self,
        answer: Callable[[str], int] = lambda _: 200,
        tls: Path | None = None,
        read_key: Callable[[bytes], str] = key_in,
    ):
        self.answer, self.accepted = answer, list[Post]()
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self):
                body = self.rfile.read(int(self.headers["content-length"]))
                status = receiver.answer(read_key(body))
                if status == 200:
                    headers = {name.lower(): value for name, value in self.headers.items()}
                    receiver.accepted.append(Post(self.path, headers, body))
                self.send_response(status)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_):
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler, bind_and_activate=False)
        self._server.request_queue_size = 64
        self._server.handle_error = lambda *_: None  # a node that is killed resets its connections
        self._server.server_bind()
        self._server.server_activate()
        if tls is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(tls / "cert.pem", tls / "key.pem")
            self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self._server.server_port}/events"

    def __enter__(self):
        threading.Thread(target=self._server.serve_forever, args=(0.02,)).start()
        return self

    def __exit__(self, *_):
        self._server.shutdown()
        self._server.server_close()

    def keys(self) -> list[str]:
        return [key_in(post.body) for post in self.accepted]

    def records(self, count: int) -> list[dict]:
        """Waits for the given number of messages, and returns all their records."""
        block_until(lambda: len(self.accepted) >= count)
        return [json.loads(post.body)["Records"][0] for post in self.accepted]


@contextlib.contextmanager
def running_server(port: int, directory: Path, *command: object) -> Iterator[None]:
    """Runs a program from when it listens until the end of the block."""

    def is_listening():
        assert process.poll() is None, (directory / "server.log").read_text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with (
        (directory / "server.log").open("ab") as log,
        subprocess.Popen(list(map(str, command)), cwd=directory, stdout=log, stderr=log) as process,
    ):
        try:
            block_until(is_listening)
            yield
        finally:
            process.kill()
