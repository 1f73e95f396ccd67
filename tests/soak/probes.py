"""A client that uses the remaining features in turn: expiry, gRPC, quotas, websites and metrics."""

import contextlib
import http.client
import itertools
import random
import threading
import time
from collections import Counter, deque

import grpc

from cli.chaos.clients import ClientConnection
from cli.chaos.records import Wrong, body_of
from cli.demo.local_cluster import make_connection
from tests.soak.stores import DAY_SECONDS, EXPIRING, LIMITED, PAGE, QUOTA_BYTES, WEBSITE_HOST
from tests.support.grpc.client import ObjectsClient
from tests.support.metrics.scraping import fetch

_PAUSE_SECONDS = 0.7
_SIZE = 50_000


class Probes(threading.Thread):
    """Each probe returns whether it has succeeded. It may fail during a fault, but never get a wrong answer.

    Attributes:
        successes: How often each probe has succeeded.
        expiring: The keys of the acknowledged objects that a lifecycle rule is to delete.
        failed_bytes: See SoakClient.
    """

    def __init__(self, stores, seed):
        super().__init__(name="soak-probes", daemon=True)
        self._cluster, self._rng = stores.cluster, random.Random(f"{seed}-probes")
        self._stores, self._keys = stores, stores.cluster.keys()
        trusted = grpc.ssl_channel_credentials(stores.certificate.read_bytes())
        self._channels = {
            node.number: grpc.secure_channel(node.grpc, trusted) for node in stores.cluster.nodes
        }
        self._probes = {
            "gRPC writes": self._write_by_grpc,
            "gRPC reads": self._read_by_grpc,
            "reads before expiry": self._read_before_expiry,
            "refusals by a quota": self._exceed_quota,
            "website visits": self._visit_website,
            "scrapes of metrics": self._scrape,
        }
        self.successes = Counter(dict.fromkeys(self._probes, 0))
        self.expiring: list[str] = []
        self.failed_bytes = 0
        self._numbers = itertools.count()
        self._young: deque[tuple[float, str]] = deque(maxlen=10)  # when their writes began
        self._ending = threading.Event()

    def run(self):
        for name, probe in itertools.cycle(self._probes.items()):
            if self._ending.wait(_PAUSE_SECONDS):
                return
            with contextlib.suppress(OSError, http.client.HTTPException, grpc.RpcError):
                self.successes[name] += probe(self._rng.choice(self._cluster.nodes))

    def end(self):
        self._ending.set()
        self.join()

    def _expect(self, is_right, subject, problem):
        if not is_right:
            self._cluster.wrong.append(Wrong(subject, problem))
        return is_right

    def _ask(self, node, *request):
        with contextlib.closing(ClientConnection(node.endpoint, self._keys)) as connection:
            return connection.ask(*request)

    def _grpc(self, node):
        """Returns a client with the current token, which every rotation replaces."""
        return ObjectsClient(self._channels[node.number], self._stores.token)

    def _write_by_grpc(self, node):
        key, begun = f"probe-{next(self._numbers)}", time.monotonic()
        try:
            self._grpc(node).put(EXPIRING, key, _body(key))
        except grpc.RpcError:
            self.failed_bytes += _SIZE
            raise
        self.expiring.append(key)
        self._young.append((begun, key))
        return True

    def _read_by_grpc(self, node):
        if not self._young:
            return False
        key = self._young[-1][1]
        data = self._grpc(node).read(EXPIRING, key)
        return self._expect(data == _body(key), key, "gRPC has returned wrong bytes")

    def _read_before_expiry(self, node):
        if not self._young:
            return False
        begun, key = self._young[0]
        status, data = self._ask(node, "GET", f"/{EXPIRING}/{key}")
        age = time.monotonic() - begun
        self._expect(status != 404 or age > 2 * DAY_SECONDS, key, f"gone after {age:.0f} s")
        return status == 200 and self._expect(data == _body(key), key, "wrong bytes")

    def _exceed_quota(self, node):
        status, data = self._ask(node, "PUT", f"/{LIMITED}/large", bytes(QUOTA_BYTES + 1))
        self._expect(status != 200, LIMITED, "a PUT has exceeded the quota")
        return b"QuotaExceeded" in data

    def _visit_website(self, node):
        with contextlib.closing(make_connection(node.endpoint, 30)) as connection:
            connection.request("GET", "/", headers={"host": WEBSITE_HOST})
            response = connection.getresponse()
            status, data = response.status, response.read()
        return status < 500 and self._expect(data == PAGE, WEBSITE_HOST, f"status {status}")

    def _scrape(self, node):
        return fetch(f"https://{node.admin}", "/metrics", self._stores.token)[0] == 200


def _body(key):
    return body_of(key, (0, _SIZE))
