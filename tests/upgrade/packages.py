"""Installs the packages in dist/ and the last commit with each given Python, and runs a node. See `make dist`."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from storectl import __version__
from tests.support.checkout import ROOT
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.tier.processes import ask


def try_package(python: str, package: str, root: Path) -> None:
    """Installs a file or a URL below `root`, and stores an object in a node that has a gateway and a peer port."""

    def run(*command):
        return subprocess.check_output(command, cwd=root, text=True).strip()

    installed, storectl = root / "venv/bin/python", root / "venv/bin/storectl"
    run(python, "-m", "venv", "--without-pip", "venv")
    run(sys.executable, "-m", "pip", "--python", installed, "install", "--no-compile", package)
    assert run(storectl, "--version").endswith(f" {__version__}")

    node = NodeProcess(root, 3, "", "")
    start = [
        storectl,
        "node",
        "start",
        f"--drives={root}/drive{{1...3}}",
        f"--state={node.state}",
        "--workers=2",
    ]
    start += [f"--{listener}=127.0.0.1:0" for listener in ("listen", "peer-listen", "admin-listen")]
    with node.log.open("wb") as log:
        node.process = subprocess.Popen(
            start, cwd=root, env=os.environ | NO_RESERVE, stdout=log, stderr=log
        )
    try:
        node.wait_ready()
        node.learn_keys()
        run(storectl, "bucket", "create", "data", f"--state={node.state}")
        body = os.urandom(1_000_000)
        ask(node, "PUT", "/data/key", body)
        assert ask(node, "GET", "/data/key")[1] == body
    finally:
        status = node.stop()
    assert status == 0, node.log.read_text()
    assert "Traceback" not in node.log.read_text(), node.log.read_text()
    print(f"{package} works with {run(installed, '--version')}", flush=True)


if __name__ == "__main__":
    stem = ROOT / "dist" / f"storectl-{__version__}"
    for python in sys.argv[1:]:
        for package in f"{stem}-py3-none-any.whl", f"{stem}.tar.gz", f"git+{ROOT.as_uri()}":
            with tempfile.TemporaryDirectory() as directory:
                try_package(python, package, Path(directory))
