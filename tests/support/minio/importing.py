"""Runs `storectl server` on the volumes of a MinIO."""

import contextlib
import json
import os
import re
import signal
import subprocess
import time
from pathlib import Path

import attrs
import httpx2

from cli import exits
from tests.support.e2e.client import Client
from tests.support.e2e.cluster import free_port
from tests.support.e2e.forking import ForkedProcess, run_forked
from tests.support.e2e.node import NO_RESERVE, UNFORKED
from tests.support.migrate.stores import migration, run_to_end
from tests.support.minio.volumes import ROOT_USER, file_states, unpack_sample, write_file_mode
from tests.support.waiting import block_until


@attrs.define
class ImportingServer:
    """A server that can be started several times on the same ports."""

    drives: list[Path]
    access_key: str = ROOT_USER
    secret_key: str = "the-root-password"
    endpoint: str = attrs.field(factory=lambda: f"http://127.0.0.1:{free_port()}")
    admin_url: str = attrs.field(factory=lambda: f"http://127.0.0.1:{free_port()}")
    source: Path | None = None  # a checkout whose storectl serves instead of this one's

    @property
    def log(self):
        return self.drives[0].parent / "storectl.log"

    @property
    def environment(self):
        settings = {
            "MINIO_ROOT_USER": self.access_key,
            "MINIO_ROOT_PASSWORD": self.secret_key,
            "MINIO_ADDRESS": self.endpoint.removeprefix("http://"),
            "MINIO_CONSOLE_ADDRESS": self.admin_url.removeprefix("http://"),
            "MINIO_PROMETHEUS_AUTH_TYPE": "public",
            "STORECTL_NODE_WORKERS": "1",
            "XDG_STATE_HOME": os.devnull,
        }
        return os.environ | NO_RESERVE | settings

    @contextlib.contextmanager
    def started(self, **variables):
        """Yields the process at once, and kills it in the end."""
        self.log.write_text("")
        process = self._start(self.environment | variables)
        try:
            yield process
        finally:
            if process.poll() is None:
                process.kill()
                process.wait()

    def _start(self, environment):
        command = ("server", *map(str, self.drives))
        if self.source is None:
            return ForkedProcess(command, environment, self.log, self.log)
        with self.log.open("ab") as log:
            return subprocess.Popen(
                [*UNFORKED, *command], stdout=log, stderr=log, env=environment, cwd=self.source
            )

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

    def imported_keys(self, state="imported"):
        return self.metric("minio_import_keys", f'state="{state}"')

    def metric(self, name, label=""):
        lines = httpx2.get(f"{self.admin_url}/metrics", timeout=60).text.splitlines()
        found = (line for line in lines if line.startswith(f"storectl_{name}") and label in line)
        return sum(float(line.split()[-1]) for line in found)

    def warnings(self):
        return "\n".join(
            json.loads(self.storectl("cluster", "status", "--json").stdout)["warnings"]
        )

    @contextlib.contextmanager
    def serving_without_minio(self):
        """Forms the store, or serves it, while the node does not see that the volumes are MinIO's."""
        for drive in self.drives:
            (drive / ".storectl/storectl-drive").mkdir(parents=True, exist_ok=True)
            (drive / ".aside").mkdir()
            for entry in {*drive.iterdir()} - {drive / ".storectl", drive / ".aside"}:
                entry.rename(drive / ".aside" / entry.name)
        with self.serving():
            yield
        for drive in self.drives:
            for entry in (drive / ".aside").iterdir():
                entry.rename(drive / entry.name)
            (drive / ".aside").rmdir()

    def pause_before_import(self):
        """Makes sure that only requests import keys, until `heal resume`."""
        with self.serving_without_minio():
            self.storectl("heal", "pause").check_returncode()

    def storectl(self, *arguments):
        return run_forked((*arguments, "--state", str(self.drives[0])), os.environ)

    def remove_minio(self, *options):
        return self.storectl("node", "remove-minio-files", *map(str, self.drives), *options)

    def minio_files(self):
        entries = (entry for drive in self.drives for entry in drive.iterdir())
        return file_states([entry for entry in entries if entry.name != ".storectl"])


def server_on(sample, directory):
    server = ImportingServer(unpack_sample(sample, directory))
    date_last_use(server, -3600)
    return server


def server_on_plain_files(directory):
    write_file_mode(directory / "data")
    os.utime(directory / "data/.minio.sys", (0, 0))
    return ImportingServer([directory / "data"])


def date_last_use(server, seconds_from_now):
    """After a time in the future, a node watches for 17 seconds whether MinIO still runs."""
    for drive in server.drives:
        for name in (".minio.sys", ".minio.sys/tmp"):
            os.utime(drive / name, (0, time.time() + seconds_from_now))


def advised_variable(log):
    return dict(re.findall(r"set (STORECTL_\w+)=(\w+)", log))


def refused_migration(source, target, *arguments):
    """Returns the message of a migration that must be refused before it begins."""
    done = run_to_end(migration(source, target, *arguments))
    assert (done.returncode, done.stdout) == (exits.CONFIG, ""), done.stdout + done.stderr
    return done.stderr


def clone_key(original, bucket, keys):
    """Gives the small object in the directory `original` further keys, in the directory of a bucket."""
    content = (original / "xl.meta").read_bytes()
    for key in keys:
        (path := bucket / re.sub("/$", "__XLDIR__", key)).mkdir(parents=True, exist_ok=True)
        (path / "xl.meta").write_bytes(content)
