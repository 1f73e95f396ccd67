"""Runs containers of the image that tests.support.image builds, without a container engine. It needs root.

A container has its own files, processes, network and host name. Root has the capabilities that Docker gives it.
"""

import contextlib
import http.client
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import attrs
import pytest

from tests.support.checkout import ROOT
from tests.support.e2e.client import connect_to
from tests.support.e2e.lan import Lan, NoNamespacesError, open_lan
from tests.support.e2e.node import NO_RESERVE
from tests.support.image import Image, build_image

USER = 10001
_PROGRAMS = ROOT / ".cache" / "containers" / "bin"
_MTU = 65_000  # a thread forwards each packet, and small ones would delay pings on a busy machine
_CAPABILITIES = (
    "chown",
    "dac_override",
    "fowner",
    "fsetid",
    "kill",
    "setgid",
    "setuid",
    "net_bind_service",
)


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
    """A container of the image. `mounts` maps paths inside it to files or directories of the host.

    By default it is as restricted as in deploy/compose.yaml and the chart. As with Docker, a directory that does not
    exist yet is a new volume, which gets the owner and the mode of its mount point in the image.
    """

    names: Sequence[str]  # the host name, and further DNS names
    arguments: Sequence[str] | None = None
    entrypoint: Sequence[str] | None = None
    environment: Mapping[str, str] = attrs.field(factory=dict)
    mounts: Mapping[str, Path] = attrs.field(factory=dict)
    read_only: frozenset[str] = frozenset({"/"})
    user: int = USER
    has_capabilities: bool = False
    host: str = ""
    sandbox: Sequence[str] = ()
    process: subprocess.Popen[bytes] | None = None

    def execute(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Runs a further command with the container's mounts and network."""
        line = [*self.sandbox, *command]
        return subprocess.run(line, check=False, capture_output=True, text=True, timeout=600)

    def storectl(self, *arguments: str) -> str:
        """Runs a command that must succeed, and returns its output."""
        done = self.execute("storectl", *arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def is_listening(self, port: int) -> bool:
        """Returns whether a connection to the port succeeds, although the program may not answer yet."""
        try:
            socket.create_connection((self.host, port), timeout=30).close()
        except OSError:
            return False
        return True

    def get_status(self, scheme: str, port: int, path: str) -> int:
        """Returns the status of a GET, or 0 if there is no answer."""
        with contextlib.closing(connect_to(f"{scheme}://{self.host}:{port}", 30)) as connection:
            try:
                connection.request("GET", path)
                return connection.getresponse().status
            except OSError, http.client.HTTPException:
                return 0


class Engine:
    """Starts and stops containers. Each start gets a new address, and a name resolves only while its container runs."""

    def __init__(
        self, directory: Path, lan: Lan, image: Image, stack: contextlib.ExitStack
    ) -> None:
        self._directory, self._lan, self._stack, self._starts = directory, lan, stack, 0
        self.image = image
        self.running: list[Container] = []

    def start(self, container: Container) -> None:
        """Starts a new container, so that only its `mounts` are as an earlier start has left them."""
        place, self._starts = self._lan.place(self._starts), self._starts + 1
        container.host = place.host
        container.sandbox = [*place.wrapper, *self._make_sandbox(container)]
        self.running.append(container)
        self._write_hosts()
        default = self.image.command if container.entrypoint is None else ()
        command = [
            *(container.entrypoint or self.image.entrypoint),
            *(container.arguments or default),
        ]
        with (self._directory / f"{container.names[0]}.log").open("ab") as log:
            container.process = subprocess.Popen(
                [*container.sandbox, *command], stdout=log, stderr=log
            )

    def wait_healthy(self, container: Container, check: Sequence[str] = ()) -> None:
        """Waits until a health check passes, by default that of the image."""

        def is_healthy() -> bool:
            assert container.process is not None
            assert container.process.poll() is None, self.read_logs()
            return container.execute(*(check or self.image.health_check)).returncode == 0

        wait_until(is_healthy, self.read_logs)

    def stop(self, container: Container, number: int = signal.SIGTERM) -> int:
        """Sends a signal to the container's main process, and returns its exit status."""
        process = container.process
        assert process is not None
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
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
        root = self._stack.enter_context(self.image.mounted())
        line = [
            find_program("bwrap"),
            "--unshare-uts",
            "--hostname",
            container.names[0],
            "--unshare-pid",
            "--as-pid-1",
        ]
        line += [
            "--die-with-parent",
            "--clearenv",
            "--bind",
            str(root),
            "/",
            "--dev",
            "/dev",
            "--proc",
            "/proc",
        ]
        line += ["--perms", "1777", "--tmpfs", "/dev/shm", "--ro-bind", "/sys", "/sys"]
        anonymous = {
            path: self._directory / f"volumes-{self._starts}{path}" for path in self.image.volumes
        }
        for target, source in sorted((anonymous | dict(container.mounts)).items()):
            point = root / target[1:]
            if not source.exists():
                source.mkdir(parents=True)
                if point.exists():
                    subprocess.run(["cp", "--archive", f"{point}/.", source], check=True)
            point.parent.mkdir(parents=True, exist_ok=True)
            line += [
                "--ro-bind" if target in container.read_only else "--bind",
                str(source),
                target,
            ]
        line += ["--ro-bind", str(self._directory / "hosts"), "/etc/hosts"]
        line += ["--remount-ro", "/"] if "/" in container.read_only else []
        home = {"HOME": "/" if container.user else "/root"}
        for name, value in (
            home | dict(self.image.environment) | NO_RESERVE | dict(container.environment)
        ).items():
            line += ["--setenv", name, value]
        kept = "".join(f",+{name}" for name in _CAPABILITIES if container.has_capabilities)
        user = [f"--reuid={container.user}", f"--regid={container.user}", "--clear-groups"]
        return [
            *line,
            "--chdir",
            "/",
            "setpriv",
            *user,
            f"--bounding-set=-all{kept}",
            "--inh-caps=-all",
            "--",
        ]


@contextlib.contextmanager
def open_engine(directory: Path, starts: int) -> Iterator[Engine]:
    """Yields an engine with addresses for this many starts, and kills its containers afterwards."""
    image = build_image()
    with contextlib.ExitStack() as stack:
        try:
            engine = Engine(directory, stack.enter_context(open_lan(starts, _MTU)), image, stack)
        except NoNamespacesError as error:
            pytest.skip(f"this user cannot make network namespaces: {error}")
        try:
            yield engine
        finally:
            for container in list(engine.running):
                engine.stop(container, signal.SIGKILL)
