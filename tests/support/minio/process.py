"""Starts and stops a real MinIO server."""

import contextlib
import http.client
import subprocess
import time
from pathlib import Path

import attrs

from tests.support.e2e.client import Client
from tests.support.e2e.cluster import READY_SECONDS


@attrs.frozen
class MinioProcess:
    """One node, with the attributes that LoadedNode needs."""

    process: subprocess.Popen
    endpoint: str
    access_key: str
    secret_key: str
    log: Path

    def wait_ready(self, root, drives):
        """Creates the bucket, and waits until a PUT through this node reaches so many drives below `root`.

        MinIO reports itself as healthy with a quorum of drives, when writes may still fail or skip the others.
        """
        deadline = time.monotonic() + READY_SECONDS
        while self.process.poll() is None and time.monotonic() < deadline:
            client = Client(self.endpoint, self.access_key, self.secret_key)
            path = f"/bench/probe-{time.monotonic_ns()}"
            with (
                contextlib.suppress(OSError, http.client.HTTPException),
                contextlib.closing(client),
            ):
                client.ask("PUT", "/bench")
                client.ask("PUT", path, b"probe")
            if len(list(root.glob(f"drive*{path}"))) >= drives:
                return
            time.sleep(0.2)
        raise AssertionError(f"MinIO did not start:\n{self.log.read_text()}")
