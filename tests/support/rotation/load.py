"""Clients that write, compare and read encrypted objects on all nodes that are in service, and expect no failure."""

import hashlib
import itertools
import os
import threading
import time
from contextlib import closing, contextmanager

from tests.support.e2e.client import Client
from tests.support.waiting import block_until

BUCKET = "sealed"
SSE_S3 = {"x-amz-server-side-encryption": "AES256"}
SSE_KMS = {
    "x-amz-server-side-encryption": "aws:kms",
    "x-amz-server-side-encryption-aws-kms-key-id": "shop",
}


def ask(node, keys, *request, **options):
    with closing(Client(node.endpoint, *keys)) as client:
        return client.ask(*request, **options)


class EncryptedLoad:
    """Each round writes on one node, and uses the object on the next."""

    def __init__(self, nodes, keys):
        self.nodes, self.keys = list(nodes), keys
        self.written, self._errors = {}, []
        self._round, self._stopped = threading.Lock(), threading.Event()
        self._thread = threading.Thread(target=self._work)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._stopped.set()
        self._thread.join()
        assert self._errors == []

    @contextmanager
    def without(self, node):
        """Sends no requests to the node during the block, as a load balancer would."""
        self.leave(node)
        yield
        self.nodes.append(node)

    def leave(self, node):
        with self._round:
            self.nodes.remove(node)

    def wait_for_progress(self, rounds=6):
        """Waits for more rounds, and returns the paths of their objects."""
        first = len(self.written) + 1
        block_until(lambda: self._errors or len(self.written) >= first + rounds)
        assert self._errors == []
        return list(self.written)[first:]

    def check(self, node):
        for path, body in self.written.items():
            assert ask(node, self.keys, "GET", path)[::2] == (200, body)

    def _work(self):
        for number in itertools.count():
            if self._stopped.is_set():
                return
            try:
                with self._round:
                    self._use(number)
            except Exception as error:
                self._errors.append(error)
                return
            time.sleep(0.05)

    def _use(self, number):
        writer, reader = (self.nodes[(number + n) % len(self.nodes)] for n in (0, 1))
        path, body = f"/{BUCKET}/{number}", os.urandom(100_000 if number % 5 == 0 else 100)
        how = SSE_KMS if number % 4 == 0 else SSE_S3
        status, headers, answer = ask(writer, self.keys, "PUT", path, body, headers=how)
        assert status == 200, answer
        status, found, answer = ask(reader, self.keys, "GET", path)
        assert (status, answer, found["etag"]) == (200, body, headers["etag"])
        assert how is SSE_KMS or hashlib.md5(body).hexdigest() in found["etag"]
        again = how | {"if-match": found["etag"]}
        status, _, answer = ask(reader, self.keys, "PUT", path, body, headers=again)
        assert status == 200, answer
        self.written[path] = body
