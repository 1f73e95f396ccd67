"""Provides the source of the releases from which users upgrade."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.checkout import ROOT

RELEASE = "352f161f"  # the commit of 1.3.0
RELEASE_2_0 = "91b1afbb"
LAST_RELEASE = "7a7e0200"  # the commit of 2.1.0


def check_out_release(directory: Path, commit: str = RELEASE) -> Path:
    """Unpacks an earlier version into a directory, and returns that. Skips the test if Git lacks the commit."""
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip("this checkout lacks the history of the repository")
    subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)
    if commit == RELEASE:  # from Python 3.15 on, int.from_bytes takes no view with a step
        checksums = directory / "cluster/engine/index/page_checksums.py"
        checksums.write_text(checksums.read_text().replace("[at::step]", "[at::step].tobytes()"))
    # A release uses private names of the first three, so it gets its own versions, and what only these need. They
    # take precedence in its directory.
    pins = re.findall(
        r"^(?:aioquic|apsw|hypercorn|h2|hpack|hyperframe|priority|pyopenssl|service-identity|wsproto)==\S+",
        (directory / "requirements.txt").read_text(),
        re.MULTILINE,
    )
    install = [
        sys.executable,
        "-m",
        "pip",
        "install",
        "--quiet",
        "--no-deps",
        f"--target={directory}",
        *pins,
    ]
    subprocess.run(install, check=True)
    return directory
