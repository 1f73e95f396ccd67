"""Provides the source of the previous release."""

import subprocess
from pathlib import Path

import pytest

from tests.support.checkout import ROOT

RELEASE = "352f161f"  # the commit of 1.3.0


def check_out_release(directory: Path) -> Path:
    """Unpacks the previous release into a directory, and returns that. Skips the test if Git lacks the commit."""
    archive = subprocess.run(
        ["git", "archive", RELEASE], cwd=ROOT, capture_output=True, check=False
    )
    if archive.returncode:
        pytest.skip("this checkout lacks the history of the repository")
    subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)
    return directory
