"""Finds the system programs that tests run."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

_POSTGRES = sorted(map(str, Path("/usr/lib/postgresql").glob("*/bin")), reverse=True)
_SEARCH_PATH = os.pathsep.join(
    [os.environ.get("PATH", os.defpath), "/usr/sbin", "/sbin", *_POSTGRES]
)


def require(program: str) -> str:
    """Returns the path of a program. If it is missing, the test is skipped; in continuous integration it fails."""
    path = shutil.which(program, path=_SEARCH_PATH)
    if path is None:
        report = pytest.fail if os.environ.get("CI") else pytest.skip
        report(f"the program {program} is not installed: run `make debian-packages SUDO=sudo`")
    return path


def in_mount_namespace(script: str, *arguments: object) -> list[str]:
    """Returns a command that runs a shell script which may mount file systems, without being root.

    The test is skipped where the kernel or a sandbox forbids user namespaces.
    """
    unshare = [require("unshare"), "--map-root-user", "--mount"]
    if subprocess.run([*unshare, "true"], check=False, capture_output=True).returncode:
        pytest.skip("this user cannot make a mount namespace")
    return [*unshare, "sh", "-c", script, "-", *map(str, arguments)]
