"""Runs `storectl server` on the volumes of a MinIO."""

import contextlib
import os
import signal
from pathlib import Path

import attrs
import httpx2

from tests.support.e2e.client import Client
from tests.support.e2e.cluster import free_port
from tests.support.e2e.forking import ForkedProcess, run_forked
from tests.support.e2e.node import NO_RESERVE
from tests.support.migrate.volumes import ROOT_USER, file_states
from tests.support.waiting import block_until


@attrs.define
class ImportingServer:
    """A server that can be started several times on the same ports."""

    drives: list[Path]
    access_key: str = ROOT_USER
    secret_key: str = "the-root-password"
    endpoint: str = attrs.field(factory=lambda: f"http://127.0.0.1:{free_port()}")
    admin_url: str = attrs.field(factory=lambda: f"http://127.0.0.1:{free_port()}")

    @property
    def log(self):
        return self.drives[0].parent / "storectl.log"

    @contextlib.contextmanager
    def started(self, **variables):
        """Yields the process at once, and kills it in the end."""
        settings = {
            "MINIO_ROOT_USER": self.access_key,
            "MINIO_ROOT_PASSWORD": self.secret_key,
            "MINIO_ADDRESS": self.endpoint.removeprefix("http://"),
            "MINIO_CONSOLE_ADDRESS": self.admin_url.removeprefix("http://"),
            "MINIO_PROMETHEUS_AUTH_TYPE": "public",
            "STORECTL_NODE_WORKERS": "1",
            "XDG_STATE_HOME": os.devnull,
        }
        self.log.write_text("")
        environment = os.environ | NO_RESERVE | settings | variables
        process = ForkedProcess(("server", *map(str, self.drives)), environment, self.log, self.log)
        try:
            yield process
        finally:
            if process.poll() is None:
                process.kill()
                process.wait()

    @contextlib.contextmanager
    def serving(self, until=" listening ", **variables):
        """Waits for a text in the log, and expects a clean stop in the end."""
        with self.started(**variables) as process:
            self.wait_for(until, process)
            yield
            process.send_signal(signal.SIGTERM)
            assert process.wait(120) == 0, self.log.read_text()
        assert " bug " not in self.log.read_text()

    def refusal(self, **variables):
        """Returns the log of a start that must be refused."""
        with self.started(**variables) as process:
            assert process.wait(120) == 3, self.log.read_text()
        return self.log.read_text()

    def wait_for(self, text, process):
        block_until(lambda: text in self.log.read_text() or process.poll() is not None)
        assert process.poll() is None, self.log.read_text()

    def ask(self, *request, key=None):
        """Returns the status and the body of a response. The secret of `key` is its name followed by "-secret"."""
        pair = (key, f"{key}-secret") if key else (self.access_key, self.secret_key)
        with contextlib.closing(Client(self.endpoint, *pair)) as client:
            return client.ask(*request)[::2]

    def imported_keys(self):
        lines = httpx2.get(f"{self.admin_url}/metrics", timeout=60).text.splitlines()
        done = (one for one in lines if "minio_import_keys{" in one and '"done"' in one)
        return sum(float(one.split()[-1]) for one in done)

    def storectl(self, *arguments):
        return run_forked((*arguments, "--state", str(self.drives[0])), os.environ)

    def remove_minio(self, *options):
        return self.storectl("node", "remove-minio-files", *map(str, self.drives), *options)

    def minio_files(self):
        entries = (entry for drive in self.drives for entry in drive.iterdir())
        return file_states([entry for entry in entries if entry.name != ".storectl"])
