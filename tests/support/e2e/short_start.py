"""Runs a node that keeps everything in its directories, as `node start DIR` and `server DIR` do."""

import contextlib
import json
import os
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import attrs

from tests.support.e2e.forking import ForkedProcess, run_forked
from tests.support.e2e.node import NO_RESERVE
from tests.support.waiting import block_until

_DEFAULTS = {
    "STORECTL_NODE_WORKERS": "1",
    "STORECTL_NODE_LISTEN": "127.0.0.1:0",
    "STORECTL_ADMIN_LISTEN": "127.0.0.1:0",
}


@attrs.frozen
class StartedNode:
    directory: Path
    endpoint: str
    admin_url: str
    _log: Path

    def output(self) -> str:
        return self._log.read_text()

    def storectl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return run_forked((*arguments, "--state", str(self.directory)), os.environ)


@contextlib.contextmanager
def running_in(
    directory: Path, command: Sequence[str], environment: Mapping[str, str]
) -> Iterator[StartedNode]:
    """Runs a command whose state is in `directory`, and expects it to stop cleanly."""
    log, announced = directory.parent / "log.txt", directory / "storectl-state/endpoint.json"
    log.unlink(missing_ok=True)
    settings = os.environ | NO_RESERVE | _DEFAULTS | dict(environment)
    process = ForkedProcess(command, settings, log, log)
    try:
        block_until(lambda: announced.exists() or process.poll() is not None)
        assert process.poll() is None, log.read_text()
        found = json.loads(announced.read_text())
        yield StartedNode(directory, found["s3"], found["admin_url"], log)
        process.send_signal(signal.SIGTERM)
        assert process.wait(120) == 0, log.read_text()
    finally:
        if process.poll() is None:
            process.kill()
            process.wait()
