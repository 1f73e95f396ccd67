"""OpenTofu with Terraform's AWS provider, and MinIO's client, against a real node. `make interop` installs them."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.interop.installed import PROGRAMS
from tests.support.docs.tutorials import settings, shell, started
from tests.support.e2e.node import running_node
from tests.support.e2e.real_clients import CLEAN_ENVIRONMENT, read, run

pytestmark = pytest.mark.interop


@pytest.fixture
def node(tmp_path):
    if not PROGRAMS.exists():
        pytest.skip("tofu and mc are not installed: run `make interop`")
    with running_node(tmp_path / "node") as running:
        yield running


def test_terraform_creates_changes_and_destroys_buckets_without_drift(node, tmp_path):
    shutil.copy(Path(__file__).with_name("buckets.tf"), tmp_path)
    environment = {
        "AWS_ENDPOINT_URL": node.endpoint,
        "AWS_ACCESS_KEY_ID": node.access_key,
        "AWS_SECRET_ACCESS_KEY": node.secret_key,
        "AWS_MAX_ATTEMPTS": "2",
        "TF_CLI_ARGS": "-no-color",
    }

    def tofu(*arguments: str) -> None:
        run(str(PROGRAMS / "bin" / "tofu"), f"-chdir={tmp_path}", *arguments, env=environment)

    tofu("init", f"-plugin-dir={PROGRAMS / 'plugins'}")
    for team in ("blue", "green"):
        tofu("apply", "-auto-approve", f"-var=team={team}")
        tofu("plan", "-detailed-exitcode", f"-var=team={team}")  # exits with 2 if there is drift
        assert read(f"{node.endpoint}/site/public/index.html") == f"team {team}".encode()
    tofu("destroy", "-auto-approve", "-var=team=green")


def test_mc_works_and_is_refused_the_extensions_of_minio(node, tmp_path):
    command = [str(PROGRAMS / "bin" / "mc"), "--config-dir", str(tmp_path / "mc")]

    def mc(line: str) -> str:
        return run(*command, *line.split())

    def refused(line: str) -> bool:
        done = subprocess.run(
            [*command, *line.split()], env=CLEAN_ENVIRONMENT, capture_output=True, timeout=60, check=False
        )  # fmt: skip
        return b"not supported" in done.stdout + done.stderr

    files = tmp_path / "files"
    files.mkdir()
    (files / "small").write_text("small")
    (files / "large").write_bytes(bytes(70 << 20))  # several parts
    mc(f"alias set s3 {node.endpoint} {node.access_key} {node.secret_key}")
    mc("mb s3/bkt")
    mc("version enable s3/bkt")
    mc("ilm rule add s3/bkt --expire-days 3 --noncurrent-expire-days 4")
    mc("ilm rule add s3/bkt --expire-days 5 --prefix tmp/ --tags a=b")
    mc("encrypt set sse-s3 s3/bkt")
    mc("tag set s3/bkt team=blue")
    mc(f"mirror --preserve {files} s3/bkt/mirror")
    mc(
        f"cp --recursive --enc-s3 s3/bkt --tags a=b --attr colour=red --storage-class STANDARD_IA {files}/ s3/bkt/cp/"
    )
    mc("cp --recursive s3/bkt/cp/ s3/bkt/copy/")
    mc("stat s3/bkt/copy/large")
    assert mc("cat s3/bkt/copy/small") == "small"
    assert refused("rm --force --purge s3/bkt/cp")
    assert len(mc("ls --recursive s3/bkt").splitlines()) == 6
    mc("rm --recursive --force s3/bkt/cp")
    mc("rb --force s3/bkt")
    assert mc("ls s3") == ""


def test_mc_works_after_make_start(clone):
    environment = settings(
        STORECTL_NODE_LISTEN="127.0.0.1:0", MC_CONFIG_DIR=str(clone / "storectl-mc")
    )
    environment["PATH"] += f":{PROGRAMS / 'bin'}"
    commands = ". storectl-data/env; mc mb storectl/bucket; mc cp LICENSE storectl/bucket; mc admin info storectl"
    with started("make start", clone, environment):
        assert "6 drives online" in shell(commands, clone, environment)
