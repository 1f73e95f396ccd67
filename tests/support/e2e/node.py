"""Runs a real node as a separate process on free ports."""

import contextlib
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import attrs
from msgspec.structs import asdict

from cli.client import send_request
from cluster.admin.api.base import AdminError
from cluster.admin.api.status import GetClusterStatus, InspectObject
from cluster.state.backup import collect_backup, note_backup
from cluster.state.directory import StateDirectory
from tests.support.e2e.forking import ForkedProcess, run_forked
from tests.support.e2e.gateways import start_gateways
from tests.support.waiting import block_until

type Running = subprocess.Popen | ForkedProcess
UNFORKED = (sys.executable, "-m", "cli.main")
READY_SECONDS = 120.0  # the machine may be very busy
# The machine's own disk may be nearly full; a test that wants a full drive mounts one.
NO_RESERVE = {"STORECTL_DRIVE_MIN_FREE_MIB": "0", "STORECTL_DRIVE_MIN_FREE_RATIO": "0"}


def usual_locations(node: NodeProcess) -> tuple[str, ...]:
    """The drives of a new node. `pytest --postgres` replaces this function."""
    return ()


def lose_directory(directory: Path) -> None:
    """Deletes a drive's directory. It is renamed first, because a node may still write there."""
    lost = directory.with_name(f"{directory.name}.lost")
    directory.rename(lost)
    shutil.rmtree(lost, ignore_errors=True)


@attrs.define
class NodeProcess:
    """One `storectl node start` and the directories it works on."""

    root: Path
    drives: int
    access_key: str
    secret_key: str
    arguments: tuple[str, ...] = ()
    settings: Mapping[str, str] = NO_RESERVE
    gives_keys: bool = True  # if False, the node generates its root key pair
    process: Running | None = None
    starts: int = 0
    source: Path | None = (
        None  # a checkout whose storectl runs, loaded anew; None: this one's, forked
    )
    wrapper: tuple[str, ...] = ()  # a command that runs the rest of its line
    host: str = "127.0.0.1"
    # A node with several workers is put under load when it is ready, so that a test meets its gateways.
    stays_quiet: bool = False
    is_backed_up: bool = False  # without that, a store of one drive encrypts nothing
    # The values of --drives. Without any, the drives are directories below `root`.
    locations: tuple[str, ...] = attrs.Factory(lambda self: usual_locations(self), takes_self=True)  # noqa: PLW0108

    @property
    def state(self) -> Path:
        return self.root / "state"

    @property
    def log(self) -> Path:
        return self.root / f"log-{self.starts}.txt"

    def drive(self, number: int) -> Path:
        return self.root / f"drive{number}"

    @property
    def endpoint(self) -> str:
        return json.loads((self.state / "endpoint.json").read_text())["s3"]

    @property
    def admin_url(self) -> str:
        """The URL of the admin listener of a node that was started with --admin-listen."""
        return json.loads((self.state / "endpoint.json").read_text())["admin_url"]

    def start(self, *, wait: bool = True) -> None:
        """Starts the process and, with `wait`, waits until it is ready."""
        assert self.process is None
        self.starts += 1
        (self.state / "endpoint.json").unlink(missing_ok=True)
        given = {
            "STORECTL_ROOT_ACCESS_KEY": self.access_key,
            "STORECTL_ROOT_SECRET_KEY": self.secret_key,
        }
        # Tests are the same on all machines: a node has one worker, unless they ask for another number.
        workers = {"STORECTL_NODE_WORKERS": "1"}
        environment = os.environ | workers | (given if self.gives_keys else {}) | self.settings
        drives = [
            f"--drives={one}"
            for one in self.locations or [f"{self.root}/drive{{1...{self.drives}}}"]
        ]
        command = ("node", "start", *drives, "--listen", f"{self.host}:0", "--state", str(self.state),
                   *self.arguments)  # fmt: skip
        self.process = self._run(command, environment)
        if wait:
            self.wait_ready()

    def wait_ready(self) -> None:
        """Waits for endpoint.json, which the node writes once it accepts requests, and then for its gateways."""
        deadline = time.monotonic() + READY_SECONDS
        while not (self.state / "endpoint.json").exists():
            assert self.process is not None
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise AssertionError(f"the node did not start:\n{self.log.read_text()}")
            time.sleep(0.02)
        if self.is_backed_up:
            self._note_backup()
        if not self.stays_quiet:
            start_gateways(self)

    def _note_backup(self) -> None:
        """Leaves what `cluster backup` leaves in the state directory, without the slow derivation of a key."""
        state = StateDirectory(self.state)
        note_backup(collect_backup(state, int(time.time() * 1000)), state)

    def wait_logged(self, text: str) -> None:
        """Waits until the log contains `text`. The node writes its log asynchronously."""
        block_until(
            lambda: text in self.log.read_text(),
            describe=lambda: f"{text!r} is missing:\n{self.log.read_text()}",
        )

    def status(self) -> Any:
        """Returns the output of `cluster status`, regardless of its exit status."""
        return json.loads(self.storectl("cluster", "status", "--json").stdout)

    def wait_for_shards(self, *paths: str) -> None:
        """Waits until each /BUCKET/KEY has all its shards, and none is queued for repair.

        A PUT does not wait for the slowest drive.
        """
        for path in paths:
            deadline = time.monotonic() + READY_SECONDS
            while self._lacks_shards(path):
                assert time.monotonic() < deadline
                time.sleep(0.1)
        self.wait_caught_up()

    def _lacks_shards(self, path: str) -> bool:
        try:
            placement = send_request(self.state, InspectObject(*path.split("/", 2)[1:]))
        except AdminError, OSError:  # such as for a deleted object
            return False
        return any(shard.state == "missing" for part in placement.parts for shard in part.shards)

    def wait_caught_up(self) -> None:
        """Waits until no drive is known to lack a shard or a row."""
        block_until(self._is_caught_up, describe=self.status)

    def _is_caught_up(self) -> bool:
        if self.source is None:
            status = asdict(send_request(self.state, GetClusterStatus()))
        else:
            status = self.status()  # another version is asked with its own command
        return status["missing_shards"] == 0 and not status["catching_up"]

    def learn_keys(self) -> None:
        """Takes the root key pair from the state directory."""
        pair = json.loads((self.state / "root-credentials.json").read_text())
        self.access_key, self.secret_key = pair["access_key"], pair["secret_key"]

    def kill(self) -> None:
        """Kills the node with SIGKILL."""
        assert self.process is not None
        self.process.kill()
        self.process.wait()
        self.process = None

    def stop(self) -> int:
        """Stops the node with SIGTERM, and returns its exit status."""
        assert self.process is not None
        self.process.send_signal(signal.SIGTERM)
        return self.wait_stopped()

    def wait_stopped(self) -> int:
        """Waits until the node has exited, and returns its exit status."""
        assert self.process is not None
        status = self.process.wait(timeout=120)
        self.process = None
        return status

    def storectl(
        self, *arguments: str, timeout: float = 120, target: Sequence[str] = ()
    ) -> subprocess.CompletedProcess[str]:
        """Runs a storectl command against this node. `target` replaces the option --state."""
        command = (*arguments, *(target or ("--state", str(self.state))))
        if self.source is None:
            return run_forked(command, os.environ, timeout)
        return subprocess.run(
            [*UNFORKED, *command],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            cwd=self.source,
            timeout=timeout,
            check=False,
        )

    def _run(self, command: Sequence[str], environment: Mapping[str, str]) -> Running:
        if self.source is None and not self.wrapper:
            return ForkedProcess(command, environment, self.log, self.log)
        with self.log.open("ab") as log:
            return subprocess.Popen(
                [*self.wrapper, *UNFORKED, *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment,
                cwd=self.source,
            )


@contextlib.contextmanager
def running_node(
    root: Path,
    *,
    drives: int = 6,
    arguments: tuple[str, ...] = (),
    wrapper: tuple[str, ...] = (),
    extensions: str = "",
    settings: Mapping[str, str] = {},
    stays_quiet: bool = False,
    is_backed_up: bool = False,
    source: Path | None = None,
) -> Iterator[NodeProcess]:
    """Yields a running node on new directories below `root`, and kills it afterwards."""
    node = NodeProcess(
        root,
        drives,
        "AK" + secrets.token_hex(9).upper(),
        secrets.token_hex(20),
        arguments,
        settings={**NO_RESERVE, **settings}
        | ({"STORECTL_NODE_EXTENSIONS": extensions} if extensions else {}),
        wrapper=wrapper,
        stays_quiet=stays_quiet,
        is_backed_up=is_backed_up,
        source=source,
    )
    for number in range(1, drives + 1):
        node.drive(number).mkdir(parents=True, exist_ok=True)
    node.start()
    try:
        yield node
    finally:
        if node.process is not None:
            node.kill()
