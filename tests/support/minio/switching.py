"""Random clients fill a volume through the real MinIO, and go on working while storectl imports it and crashes."""

import contextlib
import os
import random
import shutil
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.e2e.client import client_of
from tests.support.e2e.forking import ForkedProcess
from tests.support.minio.importing import ImportingServer
from tests.support.minio.model_client import DISCONNECTED, ModelClient, ServerFailedError
from tests.support.minio.server import running_minio
from tests.support.waiting import block_until

# The versioning of each bucket in the three ages of the volume.
_AGES = {
    "plain": ("", "", ""),
    "suspended": ("", "Enabled", "Suspended"),
    "versioned": ("", "Enabled", "Enabled"),
}
_CLONES = 450  # for each client; together more than a start examines
_CRASHES = 3  # in each phase
PATIENCE_SECONDS = 900


class Switch:
    """A volume that MinIO has just left, and its clients."""

    def __init__(self, volume: Path, seed: int) -> None:
        self.rng = random.Random(seed)
        self.clients = [
            ModelClient(random.Random(self.rng.random()), bucket, prefix)
            for bucket in _AGES
            for prefix in ("p/", "p-")
        ]
        self.has_crashed = threading.Event()  # requests may fail from now on
        with running_minio(volume.parent, drives=[volume.name], MINIO_KMS_SECRET_KEY=None) as minio:
            self._fill(minio)
            self.check_everything(minio)
        for client in self.clients:
            self._clone_keys(client, volume / client.bucket)
        self.server = ImportingServer([volume], minio.access_key, minio.secret_key)
        self.key_count = sum(bool(h) for client in self.clients for h in client.keys.values())

    def run(self, crash: Callable[[ForkedProcess], None]) -> None:
        """Imports the volume and moves its data. `crash` sets `has_crashed`, and ends the process."""
        server, (volume,) = self.server, self.server.drives
        originals = server.minio_files()
        with server.started() as process:
            block_until((volume / ".storectl").exists)
            time.sleep(self.rng.random())
            crash(process)
        self._interrupt_phase("imported", "MinioImported", crash)
        with server.started() as process:
            with self.working() as wait:
                wait(lambda: "MinioImported" in server.log.read_text())
            assert server.minio_files() == originals
            with self._removing() as (command, output), self.working() as wait:
                wait(lambda: command.poll() is not None or server.imported_keys("moved"))
                assert command.poll() is None, output.read_text()
                crash(process)
        self._interrupt_phase("moved", "MinioFilesRemoved", crash)
        with server.started() as process, self.working() as wait:
            wait(lambda: "MinioFilesRemoved" in server.log.read_text())
            crash(process)
        with server.serving():
            self.check_everything(server)
        assert {entry.name for entry in volume.iterdir()} - {"lost+found"} == {".storectl"}

    def check_everything(self, server) -> None:
        """Compares all listings and all data with the model."""

        def check(client: ModelClient) -> None:
            with client_of(server) as client.connection:
                client.check_everything()

        with ThreadPoolExecutor() as pool:
            list(pool.map(check, self.clients))

    @contextlib.contextmanager
    def working(self) -> Iterator[Callable[[Callable[[], object]], None]]:
        """Runs the clients from the server's first response on. Yields a function that waits for a condition."""
        self.has_crashed.clear()
        block_until(self._is_serving, describe=self.server.log.read_text)
        is_over = threading.Event()

        def repeat(step: Callable[[], None]) -> None:
            try:
                while not is_over.is_set():
                    began = time.monotonic()
                    step()
                    # The background work needs some of the time, also on a busy machine.
                    is_over.wait(min(4 * (time.monotonic() - began), 2))
            except (ServerFailedError, *DISCONNECTED):
                if not self.has_crashed.is_set():
                    raise

        def wait(condition: Callable[[], object]) -> None:
            block_until(
                lambda: any(task.done() and task.result() for task in tasks) or condition(),
                PATIENCE_SECONDS,
                describe=self.server.log.read_text,
            )
            assert " bug " not in self.server.log.read_text()

        with contextlib.ExitStack() as stack:
            for client in self.clients:
                client.connection = stack.enter_context(client_of(self.server))
            steps = [self._race, *(client.step for client in self.clients)]
            pool = stack.enter_context(ThreadPoolExecutor(len(steps)))
            stack.callback(is_over.set)
            tasks = [pool.submit(repeat, step) for step in steps]
            yield wait
        for task in tasks:
            task.result()

    def _interrupt_phase(
        self, state: str, end: str, crash: Callable[[ForkedProcess], None]
    ) -> None:
        for number in range(_CRASHES):
            keys = self.key_count * (number + self.rng.random()) / (2 * _CRASHES)
            with self.server.started() as process, self.working() as wait:
                steps = self.clients[0].steps + 5
                wait(lambda steps=steps: self.clients[0].steps >= steps)
                wait(
                    lambda keys=keys: (
                        self.server.imported_keys(state) >= keys
                        or end in self.server.log.read_text()
                    )
                )
                crash(process)
            assert end not in self.server.log.read_text(), "the phase was too short for its crashes"

    @contextlib.contextmanager
    def _removing(self) -> Iterator[tuple[ForkedProcess, Path]]:
        """Runs the command that gives up the way back, and yields it with the file of its output."""
        volume, output = str(self.server.drives[0]), self.server.log.with_name("removal.log")
        arguments = "node", "remove-minio-files", volume, "--yes", "--accept-missing=100000"
        command = ForkedProcess(arguments, os.environ, output, output)
        try:
            yield command, output
        finally:
            command.kill()
            command.wait()

    def _race(self) -> None:
        """Reads a key that a client is about to use, so that two requests are the first to touch it."""
        client = random.choice(self.clients)
        status, _ = self.server.ask("HEAD", f"/{client.bucket}/{client.next_key}")
        if status not in {200, 404}:
            raise ServerFailedError(status)

    def _is_serving(self) -> bool:
        with contextlib.suppress(*DISCONNECTED):
            return self.server.ask("GET", "/")[0] == 200
        return False

    def _fill(self, minio) -> None:
        with client_of(minio) as connection:
            for bucket in _AGES:
                block_until(lambda bucket=bucket: connection.ask("PUT", f"/{bucket}")[0] == 200)
            for age in range(3):
                for client in self.clients:
                    client.connection, client.versioning = connection, _AGES[client.bucket][age]
                    if status := client.versioning:
                        body = f"<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>"
                        assert (
                            connection.ask("PUT", f"/{client.bucket}", body.encode(), "versioning")[
                                0
                            ]
                            == 200
                        )
                    for _ in range(40):
                        client.step(only_writes=True)
                    for _ in range(20):  # more versions than a record holds
                        client.put(f"{client.prefix}history", 100)
            for client in self.clients:
                client.upload(f"{client.prefix}parts")

    def _clone_keys(self, client: ModelClient, directory: Path) -> None:
        """Copies the directories of small keys, which is much faster than as many uploads."""
        small = [
            key
            for key, history in client.keys.items()
            if 0 < len(history) <= 3 and sum(entry.size for entry in history) < 300_000
        ]
        for number in range(_CLONES):
            original = self.rng.choice(small)
            key = f"{client.prefix}c{number % 20}{self.rng.choice('/-.')}{number}"
            shutil.copytree(directory / original, directory / key)
            client.keys[key] = client.keys[original]
