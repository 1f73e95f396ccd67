"""Runs storectl in new processes, forked from one that has loaded the program already.

Loading takes most of the CPU time of a command or of a node's start. The same code still runs in its own process.
"""

import atexit
import functools
import gc
import importlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.support.checkout import ROOT
from tests.support.e2e.derived_keys import CachedScrypt

# What nodes and commands import only when they need it. Nothing here may start a thread, as gRPC does.
_LOADED_ON_DEMAND = (
    "cli.declared.files",
    "cli.declared.planning",
    "cli.migrate.run",
    "cli.minio.volume_reader.identities",
    "cli.minio.volume_reader.opening",
    "cli.remote",
    "cli.serve.start",
    "encodings.idna",
    "ext.admin_api.site",
    "rich.console",
    "rich.progress",
    "rich.table",
    "s3.remote",
)


class Forks:
    """The fork server, which also collects the exit statuses of its children."""

    def __init__(self) -> None:
        self._derived_keys = tempfile.mkdtemp(prefix="derived-keys-")
        self._process = subprocess.Popen(
            [sys.executable, "-m", __name__, self._derived_keys], cwd=ROOT, stdin=subprocess.PIPE,
            stdout=subprocess.PIPE
        )  # fmt: skip
        self._lock = threading.Lock()
        atexit.register(self.close)

    def ask(self, *request: Any) -> Any:
        """Sends a request, and returns the answer."""
        with self._lock:
            self._process.stdin.write(json.dumps(request).encode() + b"\n")
            self._process.stdin.flush()
            return json.loads(self._process.stdout.readline())

    def close(self) -> None:
        """Ends the fork server. Its children keep running."""
        self._process.communicate()
        shutil.rmtree(self._derived_keys, ignore_errors=True)


@functools.cache
def forks() -> Forks:
    """Returns the fork server of this process."""
    return Forks()


class ForkedProcess:
    """A running storectl, with what tests use of subprocess.Popen."""

    def __init__(
        self, arguments: Sequence[str], environment: Mapping[str, str], output: Path, errors: Path
    ) -> None:
        for path in (output, errors):
            path.touch()  # so that it can be read at once
        self.pid = forks().ask(
            "start", arguments, dict(environment), str(Path.cwd()), str(output), str(errors)
        )
        self.returncode: int | None = None

    def poll(self) -> int | None:
        """Returns the exit status, or None if the process is running."""
        if self.returncode is None:
            self.returncode = forks().ask("poll", self.pid)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Waits for the exit status. Raises TimeoutExpired."""
        deadline = None if timeout is None else time.monotonic() + timeout
        while (status := self.poll()) is None:
            if deadline is not None and time.monotonic() > deadline:
                raise subprocess.TimeoutExpired("storectl", timeout)
            time.sleep(0.01)
        return status

    def send_signal(self, number: int) -> None:
        """Does nothing once the process has ended."""
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        """Kills the process."""
        self.send_signal(9)


def run_forked(
    arguments: Sequence[str], environment: Mapping[str, str], timeout: float = 120
) -> subprocess.CompletedProcess[str]:
    """Runs a storectl command to its end, and captures its output. Raises TimeoutExpired."""
    with tempfile.TemporaryDirectory() as directory:
        output, errors = Path(directory, "output"), Path(directory, "errors")
        status = ForkedProcess(arguments, environment, output, errors).wait(timeout)
        return subprocess.CompletedProcess(
            arguments, status, output.read_text(), errors.read_text()
        )


def serve() -> list[str] | None:
    """Forks for each request.

    Returns the arguments of storectl in the child, and None in the parent when the requests end.
    """
    for line in sys.stdin:
        what, *rest = json.loads(line)
        if what == "start":
            answer = os.fork()
            if not answer:
                return become(*rest)
        else:
            pid, status = os.waitpid(rest[0], os.WNOHANG)
            answer = os.waitstatus_to_exitcode(status) if pid else None
        print(json.dumps(answer), flush=True)
    return None


def become(
    arguments: list[str], environment: dict[str, str], directory: str, output: str, errors: str
) -> list[str]:
    """Sets up the state that a new process would inherit from its parent."""
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(directory)
    sys.path[1:1] = filter(None, environment.get("PYTHONPATH", "").split(os.pathsep))
    flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND
    for number, path in enumerate((os.devnull, output, errors)):
        opened = os.open(path, flags if number else os.O_RDONLY, 0o600)
        os.dup2(opened, number)
        os.close(opened)
    return arguments


def exit_at_once(status: int) -> None:
    """Ends the process without unloading its modules, which takes longer than most commands."""
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(status)


if __name__ == "__main__":
    gc.disable()  # loading makes little garbage, and many objects to search for it
    import cli.main
    from cluster.state import backup
    from ext.loading import BUILT_IN_EXTENSIONS

    for group in cli.main.main, cli.main.node, cli.main.cluster_group:
        dict(group.commands)  # loads them
    for name in *_LOADED_ON_DEMAND, *BUILT_IN_EXTENSIONS.values():
        importlib.import_module(name.partition(":")[0])

    backup.Scrypt = functools.partial(CachedScrypt, Path(sys.argv[1]))
    gc.freeze()
    gc.enable()
    asked = serve()
    if asked is not None:
        try:
            cli.main.main(asked, prog_name="storectl")
        except SystemExit as end:
            if isinstance(end.code, int):
                if asked[:2] != ["node", "start"]:
                    exit_at_once(end.code)
                atexit.register(exit_at_once, end.code)  # a node waits for its threads, as ever
            raise
