"""The behaviour that the tests expect of the image's mc matches that of MinIO's client on MinIO."""

import os
import subprocess

import pytest

from tests.support.checkout import ROOT
from tests.support.minio.mc_session import replay_mc_session
from tests.support.minio.server import running_minio

pytestmark = pytest.mark.interop
MC = ROOT / ".cache/interop/bin/mc"


def test_the_recorded_session_is_that_of_minio(tmp_path):
    if not MC.exists():
        pytest.skip("mc is not installed: run `make interop`")

    def run(words):
        done = subprocess.run(
            [MC, *words], cwd=tmp_path, env=os.environ | {"HOME": str(tmp_path)}, input="",
            capture_output=True, text=True, timeout=120, check=False,
        )  # fmt: skip
        return done.returncode, done.stdout, done.stderr

    with running_minio(tmp_path / "minio") as minio:
        replay_mc_session(run, tmp_path, minio.endpoint, minio.access_key, minio.secret_key)
