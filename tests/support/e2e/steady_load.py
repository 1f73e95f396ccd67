"""Keeps writing and reading objects while nodes restart."""

import contextlib
import random
import threading

from tests.support.e2e.cluster import ClusterOfProcesses

BODY = random.Random(1).randbytes(100_000)


def ask(cluster: ClusterOfProcesses, number: int, method: str, path: str, body=b"", query=""):
    with contextlib.closing(cluster.client(number)) as client:
        status, _, data = client.ask(method, path, body, query)
    return status, data


class Load:
    """Writes new objects, and reads the last ones, through the nodes that a load balancer would choose."""

    def __init__(self, cluster: ClusterOfProcesses) -> None:
        self.cluster, self.written, self.is_over = cluster, 0, threading.Event()
        self._through, self._lock = [0, 1, 2], threading.Lock()

    def avoid(self, number: int) -> None:
        with self._lock:
            self._through = [other for other in range(3) if other != number]

    def run(self) -> None:
        while not self.is_over.wait(0.15):
            with self._lock:
                number = random.choice(self._through)
                assert ask(self.cluster, number, "PUT", f"/data/{self.written}", BODY)[0] == 200
                self.written += 1
                key = random.choice(range(self.written)[-10:])
                assert ask(self.cluster, number, "GET", f"/data/{key}") == (200, BODY)
