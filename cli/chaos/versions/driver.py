"""Runs the versioning workload against real nodes, in a background thread."""

import http.client
import random
import threading
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import trio

from cli.chaos.clients import ClientConnection
from cli.chaos.messages import HttpReply, HttpRequest
from cli.chaos.records import Wrong
from cli.chaos.versions.client import CREATE_BUCKET
from cli.chaos.versions.workload import Workload
from cli.demo.local_cluster import StartError
from cluster.register.spill import MOST_VERSIONS
from cluster.state.secrets import KeyPair

VERSION_CLIENTS = 4
_LONGEST_PAUSE = 0.1  # seconds between the steps of a client
_ERROR_PAUSE = 0.5  # seconds after a server error, so that an outage leaves few unknown outcomes
_CYCLE_SECONDS = 5.0
_TRIES = 20  # of a request that may be repeated


class VersionClients:
    """Concurrent clients that send each request to a random node. Call `start`, `end` and `verify`, in this order."""

    def __init__(
        self, endpoints: Sequence[str], keys: KeyPair, seed: int, duty_cycle: float = 1.0
    ) -> None:
        """The clients work for the fraction `duty_cycle` of the time, all at once, so that their requests overlap."""
        self._endpoints = endpoints
        self._keys = keys
        self._duty_cycle = duty_cycle
        self._rng = random.Random(f"{seed}-versions")  # noqa: S311 - no secret
        self.workload = Workload(self._rng, depth=3 * MOST_VERSIONS)
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._run, name="chaos-versions", daemon=True)
        self._error: BaseException | None = None

    def start(self) -> None:
        """Creates the bucket and starts the clients. Raises StartError."""
        reply = trio.run(self._send_with_retries, CREATE_BUCKET)
        if reply.status != 200 and b"BucketAlreadyOwnedByYou" not in reply.body:
            raise StartError(f"cannot create a bucket with object lock: status {reply.status}")
        self._thread.start()

    def end(self) -> None:
        """Stops the clients and waits for their last requests. Raises the error that stopped them early, if any."""
        self._ending.set()
        self._thread.join()
        if self._error is not None:
            raise self._error

    def verify(self, directory: Path) -> list[Wrong]:
        """Returns the keys whose history is not linearizable, and writes those histories to files in `directory`."""
        wrong = trio.run(self.workload.verify, self._send_with_retries)
        names = {violation.key for violation in wrong}
        for key in self.workload.keys:
            if key.name in names:
                history = "".join(f"{operation}\n" for operation in key.operations)
                (directory / f"history-{key.name}.txt").write_text(history)
        return wrong

    def _run(self) -> None:
        async def client() -> None:
            while not self._ending.is_set():
                if time.monotonic() / _CYCLE_SECONDS % 1 < self._duty_cycle:
                    await self.workload.step(self._send)
                await trio.sleep(self._rng.random() * _LONGEST_PAUSE)

        async def all_clients() -> None:
            async with trio.open_nursery() as nursery:
                for _ in range(VERSION_CLIENTS):
                    nursery.start_soon(client)

        try:
            trio.run(all_clients)
        except Exception as error:  # noqa: BLE001 - `end` raises it
            self._error = error

    async def _send(self, request: HttpRequest) -> HttpReply:
        endpoints = self._rng.sample(self._endpoints, len(self._endpoints))
        reply = await trio.to_thread.run_sync(self._send_once, endpoints, request)
        if reply.is_server_error:
            await trio.sleep(_ERROR_PAUSE)
        return reply

    async def _send_with_retries(self, request: HttpRequest) -> HttpReply:
        for _ in range(_TRIES - 1):
            reply = await self._send(request)
            if not reply.is_server_error:
                return reply
        return await self._send(request)

    def _send_once(self, endpoints: Sequence[str], request: HttpRequest) -> HttpReply:
        """Sends a request to the first node that accepts a connection."""
        for endpoint in endpoints:
            try:
                with closing(ClientConnection(endpoint, self._keys)) as connection:
                    reply = connection.send(request)
            except ConnectionRefusedError:
                continue  # nothing was sent
            except OSError, http.client.HTTPException:
                break
            # After an early status, the version id is in a trailer, which http.client discards.
            return HttpReply() if reply.is_early else reply
        return HttpReply()
