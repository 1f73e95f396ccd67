"""Runs the commands and the program of the guide to gRPC."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.e2e.grpc.schema import SOURCE
from tests.support.checkout import ROOT
from tests.support.docs.code_blocks import blocks_of
from tests.support.e2e.node import running_node
from tests.support.grpc.client import GRPC_LISTENER, TIMEOUT, address_of

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

GRPCURL = ROOT / ".cache/grpcurl/bin/grpcurl"
CREATE_TOKEN, USE_GRPCURL, GENERATE = blocks_of("grpc", "sh")


def run_script(directory: Path, script: str) -> str:
    with running_node(directory / "node", drives=1, arguments=GRPC_LISTENER) as node:
        path = [str(Path(sys.executable).parent), str(GRPCURL.parent), os.environ["PATH"]]
        done = subprocess.run(
            ["sh", "-ec", script.replace("127.0.0.1:9002", address_of(node))],
            cwd=directory,
            env=os.environ | {"PATH": os.pathsep.join(path), "STORECTL_STATE": str(node.state)},
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
            check=False,
        )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.long
def test_the_python_client(tmp_path):
    shutil.copy(SOURCE, tmp_path)
    (program,) = blocks_of("grpc", "python")
    output = run_script(tmp_path, f"{CREATE_TOKEN}{GENERATE}python <<'END'\n{program}END\n")
    assert output.endswith(f"s3:ObjectCreated:Put api.proto\n{SOURCE.read_bytes()[-17:]}\n")


@pytest.mark.interop
def test_grpcurl(tmp_path):
    if not GRPCURL.exists():
        pytest.skip("grpcurl is not installed: run `make interop`")
    output = run_script(tmp_path, CREATE_TOKEN + USE_GRPCURL)
    for expected in '"SERVING"', "rpc Put ( stream", '"hello.txt"', '"d29ybGQK"':
        assert expected in output
