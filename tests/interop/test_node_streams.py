"""AWS's SDK for JavaScript uploads streams of small pieces. `make interop` installs it."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.support.checkout import ROOT
from tests.support.e2e.node import running_node

MODULES = ROOT / ".cache" / "aws-sdk" / "node_modules"
pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(not MODULES.exists(), reason="the SDK is not installed: run `make interop`"),
]


def test_a_stream_of_small_pieces_is_stored(tmp_path):
    script = Path(__file__).with_name("node_stream.js")
    with running_node(tmp_path, drives=1) as node:
        done = subprocess.run(
            ["node", script, node.endpoint, node.access_key, node.secret_key],
            env=os.environ | {"NODE_PATH": str(MODULES)},
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
    assert done.stdout == "ok\n", done.stderr
