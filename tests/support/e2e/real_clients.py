"""Runs third-party S3 clients from their own environments."""

import os
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

from tests.support.checkout import ROOT

HERE = Path(__file__).parent / "clients"
# The machine's AWS and proxy settings must not affect a client that connects to loopback.
CLEAN_ENVIRONMENT = {
    name: value
    for name, value in os.environ.items()
    if not name.upper().startswith(("AWS_", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"))
}
ENVIRONMENTS = ROOT / ".cache" / "clients"


def in_environment(name: str, program: str) -> str:
    path = ENVIRONMENTS / name / "bin" / program
    assert path.exists(), (
        f"{name} is not installed: `make clients` installs tests/support/e2e/clients/{name}.txt"
    )
    return str(path)


def run(*command: str, env: dict[str, str] | None = None, stdin: bytes | None = None) -> str:
    done = subprocess.run(
        command,
        env=CLEAN_ENVIRONMENT | (env or {}),
        input=stdin or b"",
        capture_output=True,
        timeout=600,
        check=False,
    )
    assert done.returncode == 0, (
        f"{command} exited with {done.returncode}:\n{done.stdout.decode()}\n{done.stderr.decode()}"
    )
    return done.stdout.decode()


def read(url: str | urllib.request.Request) -> bytes:
    with urllib.request.urlopen(url) as answer:
        return answer.read()
