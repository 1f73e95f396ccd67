"""Runs the commands of a tutorial in a fresh clone."""

import contextlib
import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from tests.support.checkout import ROOT
from tests.support.e2e.cluster import free_port
from tests.support.e2e.node import NO_RESERVE

AWS = ROOT / ".cache/clients/awscli/bin"
SECONDS = 600


def move(script: str, port: str, first: int) -> str:
    """Returns the script with other ports, so that `port`1 becomes `first`."""
    script = script.replace(f":{port}{{1...3}}", f":{{{first}...{first + 2}}}")
    return re.sub(
        rf"127\.0\.0\.1:{port}(\d)", lambda found: f"127.0.0.1:{first + int(found[1]) - 1}", script
    )


def settings(**ports: str) -> dict[str, str]:
    """Returns the environment of a reader who has installed aws-cli."""
    path = f"{AWS}:{os.environ['PATH']}"
    return os.environ | NO_RESERVE | ports | {
        "STORECTL_ADMIN_LISTEN": "127.0.0.1:0",
        "STORECTL_FIRST_ADMIN_PORT": str(free_port(3)),
        "PATH": path,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_RETRY_MODE": "standard",  # the machine of the tests may be busy
        "AWS_MAX_ATTEMPTS": "10",
    }  # fmt: skip


@contextlib.contextmanager
def started(command: str, clone: Path, environment: Mapping[str, str]) -> Iterator[Path]:
    """Runs a command that continues until Ctrl-C, and yields its output file once the startup messages are complete."""
    printed = clone / "output"
    with printed.open("wb") as output:
        process = subprocess.Popen(
            ["bash", "-c", command], cwd=clone, env=environment, stdout=output, stderr=output, start_new_session=True,
        )  # fmt: skip
    try:
        deadline = time.monotonic() + SECONDS
        while "Ctrl-C stops" not in printed.read_text():
            assert process.poll() is None, printed.read_text()
            assert time.monotonic() < deadline, printed.read_text()
            time.sleep(0.1)
        yield printed
    finally:
        os.killpg(process.pid, signal.SIGINT)  # as Ctrl-C does
        process.wait(timeout=120)
    assert not list(clone.glob("storectl-*/**/endpoint.json")), "a node still runs"


def shell(script: str, clone: Path, environment: Mapping[str, str]) -> str:
    """Returns the output of the commands, and stops their background processes."""
    ending = "set -euo pipefail; trap 'kill $(jobs -p) && wait || true' EXIT\n"
    reported = subprocess.run(
        ["bash", "-c", ending + script], cwd=clone, env=environment, timeout=SECONDS,
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert reported.returncode == 0, reported.stdout + reported.stderr
    return reported.stdout
