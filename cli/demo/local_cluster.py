"""Runs a cluster on this machine. Each node is a `storectl node start` process with its own directories."""

import http.client
import os
import shlex
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import attrs

from cluster.base.presence import exists
from cluster.state.directory import ENDPOINT_FILE, NODE_FILE
from cluster.state.durable_files import create_directory, write_private
from storectl.__main__ import STORECTL_COMMAND

DRIVES = 2  # of each node
CODE = "4+2"  # for three nodes
_ONE_WORKER = {"STORECTL_NODE_WORKERS": "1"}  # by default each node would take all cores
_START_SECONDS = 120.0
_POLL_SECONDS = 0.1


class StartError(Exception):
    """The cluster cannot be started; the message says why."""


@attrs.define
class LocalNode:
    """One node of the cluster, and its process while that runs."""

    root: Path  # of the cluster
    number: int
    s3: str
    peers: str
    settings: Mapping[str, str] = attrs.field(factory=dict)  # extra environment variables
    admin: str = ""  # the address of its admin listener, if it has one
    scheme: str = "http"  # "https" if its settings name a certificate
    process: subprocess.Popen[bytes] | None = None

    @property
    def endpoint(self) -> str:
        """The URL of the S3 port."""
        return f"{self.scheme}://{self.s3}"

    @property
    def directory(self) -> Path:
        """The directory that holds all of this node's files."""
        return self.root / f"node{self.number}"

    @property
    def state(self) -> Path:
        """The node's state directory."""
        return self.directory / "state"

    @property
    def log(self) -> Path:
        """The node's log since its last start."""
        return self.directory / "log"

    @property
    def command(self) -> str:
        """The shell command that starts the node once it is a member."""
        drives = f"'{self.directory}/drive{{1...{DRIVES}}}'"
        return (
            f".venv/bin/storectl node start --name node{self.number} --state {self.state} "
            f"--drives {drives} --listen {self.s3} --peer-listen {self.peers}"
        ) + (f" --admin-listen {self.admin}" if self.admin else "")

    def start(self, *arguments: str) -> None:
        """Starts the process."""
        create_directory(self.directory, 0o700)
        (self.state / ENDPOINT_FILE).unlink(missing_ok=True)
        command = [*STORECTL_COMMAND, *shlex.split(self.command)[1:], *arguments]
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(  # noqa: S603
                command,
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
                env={**_ONE_WORKER, **os.environ, **self.settings},
            )
        (self.directory / "pid").write_text(f"{self.process.pid}\n")

    def is_ready(self) -> bool:
        """Returns whether the node serves clients. Raises StartError if its process has exited."""
        assert self.process is not None
        if self.process.poll() is not None:
            raise StartError(f"node {self.number} did not start:\n{self.log.read_text()}")
        if not exists(self.state / ENDPOINT_FILE):
            return False  # anything that listens on the port is another process
        try:
            with closing(make_connection(self.endpoint, 5)) as connection:
                connection.request("GET", "/-/ready")
                return connection.getresponse().status == 200
        except OSError, http.client.HTTPException:
            return False


def make_connection(url: str, seconds: float) -> http.client.HTTPConnection:
    """Returns a connection that opens at its first request. Each read may take `seconds`."""
    address = urlsplit(url)
    kind = http.client.HTTPSConnection if address.scheme == "https" else http.client.HTTPConnection
    return kind(address.netloc, timeout=seconds)


def start_cluster(nodes: Sequence[LocalNode]) -> None:
    """Starts all nodes and waits until they are ready. New nodes bootstrap or join the cluster. Raises StartError."""
    first, *others = nodes
    is_new = {node.number: not exists(node.state / NODE_FILE) for node in nodes}
    forming = ["--bootstrap", str(len(nodes)), "--erasure", CODE] if is_new[first.number] else []
    first.start(*forming)
    token = first.root / "token"
    joining = [node for node in others if is_new[node.number]]
    for node in others:
        if node not in joining:
            node.start()
    deadline = time.monotonic() + _START_SECONDS
    if joining:
        write_private(token, _make_token(first, len(others), deadline))
    for node in joining:
        node.start("--seed", first.peers, "--token-file", str(token))
    # Poll every node each time, since any of them may have exited.
    while len(nodes) > sum(node.is_ready() for node in nodes):
        _check_deadline(deadline, first.root)
        time.sleep(_POLL_SECONDS)
    token.unlink(missing_ok=True)


def _make_token(first: LocalNode, uses: int, deadline: float) -> bytes:
    command = [*STORECTL_COMMAND, "node", "token", "--state", str(first.state)]
    while True:
        answer = subprocess.run(  # noqa: S603
            [*command, "--uses", str(uses)], check=False, capture_output=True
        )
        if answer.returncode == 0:
            return answer.stdout
        first.is_ready()  # raises StartError if the node has exited
        _check_deadline(deadline, first.root)
        time.sleep(_POLL_SECONDS)


def _check_deadline(deadline: float, root: Path) -> None:
    if time.monotonic() > deadline:
        raise StartError(
            f"the cluster is not ready after {_START_SECONDS:.0f} s: see {root}/node*/log"
        )


def stop_cluster(nodes: Sequence[LocalNode]) -> None:
    """Stops all nodes gracefully and concurrently, and waits for them to exit."""
    processes = [node.process for node in nodes if node.process is not None]
    for process in processes:
        process.terminate()
    while any(process.poll() is None for process in processes):
        try:
            time.sleep(_POLL_SECONDS)
        except KeyboardInterrupt:
            continue  # they are already stopping
