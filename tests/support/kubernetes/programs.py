"""Runs the programs that `make kubernetes` installs."""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.support.checkout import ROOT

PATH = f"{ROOT}/.cache/kubernetes/bin:/usr/sbin:/usr/bin"
PATIENCE_SECONDS = 600  # only guards against hanging


def attempt(script: str, text: str = "") -> subprocess.CompletedProcess[str]:
    """Runs shell commands in the checkout until one fails, with `text` as their input."""
    return subprocess.run(
        ["bash", "-euc", script], cwd=ROOT, input=text, capture_output=True, text=True, check=False,
        timeout=2 * PATIENCE_SECONDS,
    )  # fmt: skip


def run(script: str, text: str = "") -> str:
    """Runs shell commands that must succeed, and returns their output."""
    done = attempt(script, text)
    assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
    return done.stdout


@contextlib.contextmanager
def run_daemon(command: str, directory: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program in a directory, which also gets its log, and kills it afterwards."""
    words = command.split()
    with (
        (directory / f"{words[0]}.log").open("ab") as log,
        subprocess.Popen(words, cwd=directory, stdout=log, stderr=log) as process,
    ):
        try:
            yield process
        finally:
            process.kill()
