"""Installs each package in dist/ with each given Python, as a user would, and runs a node from it. See `make dist`."""

import subprocess
import sys
import tempfile
from pathlib import Path

from storectl import __version__
from tests.e2e.forking import ROOT

# This runs in the new environment, which has only storectl and its dependencies.
_USE = """
import os, subprocess, sys, urllib.request
from storectl.testing import running_store

with running_store() as store:
    state = os.path.join(store.process.args[-2], "state")

    def run(*arguments):
        command = [os.path.join(os.path.dirname(sys.executable), "storectl"), *arguments, "--state", state]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()

    run("bucket", "create", "data")
    body = os.urandom(1_000_000)
    headers = {"Content-Type": "application/octet-stream"}
    urllib.request.urlopen(urllib.request.Request(run("share", "--upload", "data", "key"), body, headers, method="PUT"))
    assert urllib.request.urlopen(run("share", "data", "key")).read() == body
"""


def try_package(python: str, package: Path) -> None:
    """Raises CalledProcessError if the package cannot be installed, or does not work."""
    with tempfile.TemporaryDirectory() as directory:

        def run(*command):
            done = subprocess.run(command, cwd=directory, check=True, stdout=subprocess.PIPE)
            return done.stdout.decode().strip()

        run(python, "-m", "venv", "--without-pip", "venv")
        installed = f"{directory}/venv/bin/python"
        run(sys.executable, "-m", "pip", "--python", installed, "install", "--no-compile", package)
        assert run("venv/bin/storectl", "--version").endswith(f" {__version__}")
        run(installed, "-c", _USE)
        print(f"{package.name} works with {run(installed, '--version')}", flush=True)


if __name__ == "__main__":
    for python in sys.argv[1:]:
        for name in f"storectl-{__version__}-py3-none-any.whl", f"storectl-{__version__}.tar.gz":
            try_package(python, ROOT / "dist" / name)
