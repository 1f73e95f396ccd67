"""Runs commands as the image of deploy/Containerfile would, without a container engine. It needs root.

A container has its own network and host name, a read-only root, the image's user and environment, and no capabilities.
This checkout and the host's /usr stand in for the contents of the image, which is not built.
"""

import contextlib
import http.client
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import attrs
import pytest

from tests.e2e.client import connect_to
from tests.e2e.lan import Lan, NoNamespacesError, open_lan
from tests.e2e.node import NO_RESERVE

ROOT = Path(__file__).parents[2]
_PROGRAMS = ROOT / ".cache" / "kubernetes" / "bin"
_SYSTEM_PATHS = ("/usr", "/bin", "/sbin", "/lib", "/lib64", "/sys", "/etc/ld.so.cache")
_MTU = 65_000  # a thread forwards each packet, and small ones would delay pings on a busy machine
_STAGE = (ROOT / "deploy/Containerfile").read_text().replace("\\\n", "").rpartition("\nFROM ")[2]
IMAGE = dict(
    re.findall(r"^([A-Z]+) (.*)", _STAGE, re.MULTILINE)
)  # the last instruction of each kind
ENTRYPOINT, DEFAULT_ARGUMENTS = json.loads(IMAGE["ENTRYPOINT"]), json.loads(IMAGE["CMD"])
HEALTH_CHECK = json.loads(IMAGE["HEALTHCHECK"].partition(" CMD ")[2])
USER = int(IMAGE["USER"].partition(":")[0])


def find_program(name: str) -> str:
    """Returns the path of a program that `make interop` installs, or skips the test."""
    if not (_PROGRAMS / name).exists():
        pytest.skip(f"{name} is not installed: run `make interop`")
    return str(_PROGRAMS / name)


def wait_until(condition: Callable[[], object], describe: Callable[[], str] = str) -> None:
    deadline = time.monotonic() + 300
    while not condition():
        assert time.monotonic() < deadline, describe()
        time.sleep(0.25)


def make_volume(path: Path, *, owner: int = USER, mode: int = 0o755) -> Path:
    """Creates a directory of the image's group, unless it exists."""
    if not path.exists():
        path.mkdir(parents=True)
        os.chown(path, owner, USER)
        path.chmod(mode)
    return path


@attrs.define(kw_only=True)
class Container:
    """A container of the image. `mounts` maps paths inside it to directories of the host."""

    names: Sequence[str]  # the host name, and further DNS names
    arguments: Sequence[str]
    environment: Mapping[str, str]
    mounts: Mapping[str, Path]
    read_only: frozenset[str] = frozenset()
    host: str = ""
    sandbox: Sequence[str] = ()
    process: "subprocess.Popen[bytes] | None" = None

    def execute(self, *command: str) -> "subprocess.CompletedProcess[str]":
        """Runs a further command with the container's mounts and network."""
        line = [*self.sandbox, *command]
        return subprocess.run(line, check=False, capture_output=True, text=True, timeout=600)

    def storectl(self, *arguments: str) -> str:
        """Runs a command that must succeed, and returns its output."""
        done = self.execute("storectl", *arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def get_status(self, scheme: str, port: int, path: str) -> int:
        """Returns the status of a GET, or 0 if there is no answer."""
        with contextlib.closing(connect_to(f"{scheme}://{self.host}:{port}", 30)) as connection:
            try:
                connection.request("GET", path)
                return connection.getresponse().status
            except (OSError, http.client.HTTPException):
                return 0


class Engine:
    """Starts and stops containers. Each start gets a new address, and a name resolves only while its container runs."""

    def __init__(self, directory: Path, lan: Lan) -> None:
        self._directory, self._lan, self._starts = directory, lan, 0
        self.running: list[Container] = []

    def start(self, container: Container) -> None:
        place, self._starts = self._lan.place(self._starts), self._starts + 1
        container.host = place.host
        container.sandbox = [*place.wrapper, *self._make_sandbox(container)]
        self.running.append(container)
        self._write_hosts()
        with (self._directory / f"{container.names[0]}.log").open("ab") as log:
            command = [*container.sandbox, *ENTRYPOINT, *container.arguments]
            container.process = subprocess.Popen(command, stdout=log, stderr=log)

    def stop(self, container: Container, number: int = signal.SIGTERM) -> int:
        """Sends a signal to the container's main process, and returns its exit status."""
        process = container.process
        assert process is not None
        with contextlib.suppress(FileNotFoundError):
            for child in (
                Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
            ):
                os.kill(int(child), number)
        status = process.wait(120)
        self.running.remove(container)
        self._write_hosts()
        return status

    def read_logs(self) -> str:
        logs = sorted(self._directory.glob("*.log"))
        return "\n".join(f"{log.name}:\n{log.read_text()}" for log in logs)

    def _write_hosts(self) -> None:
        lines = [f"{one.host} {' '.join(one.names)}\n" for one in self.running]
        (self._directory / "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))

    def _make_sandbox(self, container: Container) -> list[str]:
        line = [find_program("bwrap"), "--unshare-uts", "--hostname", container.names[0]]
        line += [
            "--die-with-parent",
            "--clearenv",
            "--dev",
            "/dev",
            "--proc",
            "/proc",
            "--dir",
            "/etc",
        ]
        for target, source in container.mounts.items():
            line += ["--dir", target, "--ro-bind" if target in container.read_only else "--bind"]
            line += [str(source), target]
        for path in *_SYSTEM_PATHS, sys.base_prefix, sys.prefix, str(ROOT):
            line += ["--dir", str(Path(path).parent), "--ro-bind-try", path, path]
        line += ["--dir", "/opt", "--symlink", sys.prefix, "/opt/storectl"]
        line += ["--ro-bind", str(self._directory / "hosts"), "/etc/hosts", "--remount-ro", "/"]
        image = dict(
            one.split("=") for one in IMAGE["ENV"].replace("$PATH", "/usr/bin:/bin").split()
        )
        for name, value in (image | NO_RESERVE | dict(container.environment)).items():
            line += ["--setenv", name, value]
        user = [f"--reuid={USER}", f"--regid={USER}", "--clear-groups", "--bounding-set=-all"]
        return [
            *line,
            "--chdir",
            "/",
            "setpriv",
            *user,
            "--inh-caps=-all",
            "--pdeathsig=KILL",
            "--",
        ]


@contextlib.contextmanager
def open_engine(directory: Path, starts: int) -> Iterator[Engine]:
    """Yields an engine with addresses for this many starts, and kills its containers afterwards."""
    with contextlib.ExitStack() as stack:
        try:
            engine = Engine(directory, stack.enter_context(open_lan(starts, _MTU)))
        except NoNamespacesError as error:
            pytest.skip(f"this user cannot make network namespaces: {error}")
        try:
            yield engine
        finally:
            for container in list(engine.running):
                engine.stop(container, signal.SIGKILL)
