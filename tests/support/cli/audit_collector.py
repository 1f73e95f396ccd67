"""An HTTP server that collects audit records."""

import http.server
import json
import threading
from contextlib import contextmanager


class Collector(http.server.ThreadingHTTPServer):
    """A webhook that answers with `status`, and keeps what it has accepted."""

    def __init__(self):
        self.status, self.records, self.tokens = 200, [], set()
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/hidden?also=hidden"


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Collector

    def do_POST(self):
        body, status = self.rfile.read(int(self.headers["content-length"])), self.server.status
        if status == 200:
            self.server.records += map(json.loads, body.splitlines())
            self.server.tokens.add(self.headers["authorization"])
        self.send_response(status)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


@contextmanager
def running_collector():
    with Collector() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()
