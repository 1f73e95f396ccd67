"""The generated OpenAPI description is accurate: schemathesis sends valid and invalid requests to a real node."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.checkout import ROOT
from tests.support.e2e.callers import LISTENING, connect, signed_in
from tests.support.e2e.node import running_node

pytestmark = pytest.mark.e2e


@pytest.mark.long
def test_every_operation_answers_as_described(tmp_path):
    with running_node(tmp_path / "node", drives=3, arguments=LISTENING) as node:
        paths = connect(node).get("/openapi.json").json()["paths"]
        assert {"get", "post"} == paths["/api/v1/drive/replace"].keys()
        assert not [path for path in paths if "chaos" in path]
        (token,) = signed_in(node).cookies.values()
        command = [
            Path(sys.executable).with_name("schemathesis"),
            f"--config-file={Path(__file__).with_name('schemathesis.toml')}",
            "run",
            f"{node.admin_url}/api/v1/openapi.json",
            "--checks=all",
            f"--header=Authorization: Bearer {token}",
            "--max-examples=50",
        ]
        environment = os.environ | {"FUZZED_DRIVES": str(tmp_path), "PYTHONPATH": str(ROOT)}
        run = subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
        )
        assert run.returncode == 0, run.stdout + run.stderr
        assert " bug " not in node.log.read_text()
