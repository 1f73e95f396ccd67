"""A machine of the sweep: its directories, its ports, and the one node that it runs."""

import os
import signal
import subprocess
from pathlib import Path

import attrs

from cli.client import send_request
from cluster.admin.api.base import AdminError
from cluster.admin.api.status import ClusterStatus, GetClusterStatus
from tests.support.e2e.cluster import free_port
from tests.support.e2e.forking import ForkedProcess, run_forked
from tests.support.e2e.node import NO_RESERVE
from tests.support.waiting import block_until

# The same in every store, so that a client would also be served by a second one.
ROOT_KEYS = ("AKRESTORES0123456789", "a-root-secret-for-the-sweep-of-restores")


@attrs.define(eq=False)
class Machine:
    """A system disk with a home directory, and the disks of the drives."""

    name: str
    system: Path
    disks: list[Path]
    logs: Path  # a directory that no restore touches
    names_directories: bool = False  # it runs `node start DIR...`, and not with --drives
    options: tuple[str, ...] = ()
    seeds: tuple[str, ...] = ()
    port: int = attrs.Factory(lambda: free_port(2))  # of S3; the next one is for peers
    process: ForkedProcess | None = None

    @property
    def home(self) -> Path:
        return self.system / "home"

    @property
    def state(self) -> Path:
        if self.names_directories:
            return self.disks[0] / "storectl-state"
        return self.system / "state"

    @property
    def drives(self) -> list[Path]:
        if self.names_directories:
            return [disk / "storectl-drive" for disk in self.disks]
        return self.disks

    @property
    def has_drives(self) -> bool:
        return any((drive / "format.json").exists() for drive in self.drives)

    @property
    def volumes(self) -> list[Path]:
        """The directories that together hold all its files."""
        return [self.system, *(disk for disk in self.disks if self.system not in disk.parents)]

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    @property
    def peer_address(self) -> str:
        return f"127.0.0.1:{self.port + 1}"

    @property
    def log(self) -> Path:
        """The output of the latest start."""
        return self.logs / f"{self.name}.log"

    @property
    def has_exited(self) -> bool:
        return self.process is None or self.process.poll() is not None

    def read_events(self) -> str:
        """Returns the log without the failed requests."""
        lines = self.log.read_text().splitlines(keepends=True)
        return "".join(line for line in lines if " request request_id=" not in line)

    def has_spoken(self) -> bool:
        """Returns whether the node has exited, gives a status, or has logged that it waits."""
        return self.has_exited or bool(self.ask_status()) or "Waits " in self.log.read_text()

    def start(self, **variables: str) -> None:
        """Starts the node with its usual command, in place of one that is running. It does not wait."""
        self.kill()
        for directory in (self.logs, self.home, *self.disks):
            directory.mkdir(parents=True, exist_ok=True)
        if self.log.exists():
            with self.log.with_suffix(".earlier").open("a") as earlier:
                earlier.write(self.log.read_text())
            self.log.unlink()
        environment = self._make_environment() | variables
        self.process = ForkedProcess(self._make_command(), environment, self.log, self.log)

    def stop(self) -> None:
        self.process.send_signal(signal.SIGTERM)
        self.process.wait(120)

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def pause(self) -> None:
        """Returns when no thread of the node runs any more."""
        self.process.send_signal(signal.SIGSTOP)
        threads = Path(f"/proc/{self.process.pid}/task")
        block_until(lambda: all(") T " in stat.read_text() for stat in threads.glob("*/stat")))

    def resume(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs a storectl command on this machine."""
        return run_forked([*arguments, f"--state={self.state}"], self._make_environment())

    def ask_status(self) -> ClusterStatus | None:
        """Returns the status of the cluster, or None if the node gives none."""
        try:
            return send_request(self.state, GetClusterStatus())
        except AdminError, OSError:
            return None

    def _make_command(self) -> list[str]:
        if self.names_directories:
            places = [*map(str, self.disks), "--admin-listen=127.0.0.1:0"]
        else:
            places = [*(f"--drives={disk}" for disk in self.disks), f"--state={self.state}"]
        seeds = [f"--seed={seed}" for seed in self.seeds]
        return ["node", "start", *places, f"--listen=127.0.0.1:{self.port}", *seeds, *self.options]

    def _make_environment(self) -> dict[str, str]:
        return {
            **os.environ,
            **NO_RESERVE,
            "HOME": str(self.home),
            "XDG_STATE_HOME": "",  # so that the spare record is in the home directory
            "STORECTL_NODE_NAME": self.name,
            "STORECTL_NODE_WORKERS": "1",
            "STORECTL_ROOT_ACCESS_KEY": ROOT_KEYS[0],
            "STORECTL_ROOT_SECRET_KEY": ROOT_KEYS[1],
            "STORECTL_PASSPHRASE": "a long passphrase",
        }
