"""A cluster of three, used with aws-cli, keeps its cold data in a real MinIO while nodes are killed."""

import contextlib
import json
import os
import random
import subprocess
import time

import pytest
import trio

from ext.tier.copies import RemoteCopy
from s3.remote import RemoteObject, RemoteS3
from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.forking import ForkedProcess
from tests.support.e2e.real_clients import CLEAN_ENVIRONMENT, in_environment
from tests.support.minio.server import running_minio
from tests.support.tier.processes import QUICK, add_tier, ask, list_keys, run
from tests.support.waiting import block_until

pytestmark = pytest.mark.interop
MIB = 1 << 20
RULE = {
    "Status": "Enabled",
    "Filter": {},
    "Transitions": [{"Days": 0, "StorageClass": "COLD"}],
    "NoncurrentVersionTransitions": [{"NoncurrentDays": 0, "StorageClass": "COLD"}],
}


@pytest.fixture(scope="module")
def minio(tmp_path_factory):
    with running_minio(tmp_path_factory.mktemp("minio")) as started:
        yield started


def aws(node, *arguments):
    environment = CLEAN_ENVIRONMENT | {
        "AWS_ACCESS_KEY_ID": node.access_key,
        "AWS_SECRET_ACCESS_KEY": node.secret_key,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_CONFIG_FILE": os.devnull,
    }
    command = [in_environment("awscli", "aws"), "--endpoint-url", node.endpoint, *arguments]
    return subprocess.check_output(command, env=environment, text=True)


def test_data_moves_to_minio_and_back_while_nodes_are_killed(minio, tmp_path):
    (tmp_path / "config.toml").write_text(QUICK)

    class Configured(Place):
        def node(self, *arguments):
            return super().node(*arguments, f"--config={tmp_path}/config.toml")

    large, copy = tmp_path / "large", tmp_path / "copy"
    large.write_bytes(random.Random(1).randbytes(26 * MIB))
    with running_cluster(tmp_path, place_of=lambda _: Configured()) as cluster:
        first, second, third = cluster.nodes
        add_tier(first, "COLD", minio, "cold")
        aws(first, "s3", "mb", "s3://data")
        aws(first, "s3", "cp", "--quiet", "--sse", "AES256", str(large), "s3://data/large")
        rules = "--lifecycle-configuration", json.dumps({"Rules": [RULE]})
        aws(first, "s3api", "put-bucket-lifecycle-configuration", "--bucket", "data", *rules)

        command, output = ("tier", "run", "data", f"--state={third.state}"), tmp_path / "output"
        interrupted = ForkedProcess(command, os.environ, output, output)
        block_until(lambda: list_keys(minio, "cold", "uploads"))
        third.kill()
        assert interrupted.wait(120) != 0
        assert "moved 1 version" in run(first, "tier", "run", "data")
        assert len(list_keys(minio, "cold")) == 1
        aws(second, "s3", "cp", "--quiet", "s3://data/large", str(copy))
        assert copy.read_bytes() == large.read_bytes()

        named = "--bucket", "data", "--key", "large"
        aws(second, "s3api", "restore-object", *named, "--restore-request", "Days=1")
        block_until(lambda: "expiry" in ask(first, "HEAD", "/data/large")[0]["x-amz-restore"], 300)
        assert json.loads(aws(first, "s3api", "head-object", *named))["StorageClass"] == "COLD"
        third.start()
        cluster.wait_ready()
        assert ask(third, "GET", "/data/large")[1] == large.read_bytes()

        aws(third, "s3", "rb", "--force", "s3://data")
        first.kill()
        block_until(lambda: not list_keys(minio, "cold"))
        (tier,) = json.loads(run(second, "tier", "list", "--json"))
        assert tier["cleanups"] >= 1  # the interrupted upload, until its time limit


def test_an_unfinished_upload_is_aborted_and_no_other(minio):
    ask(minio, "PUT", "/partial")
    for key in ("copy", "copy-of-another"):
        ask(minio, "POST", f"/partial/{key}", query="uploads")

    async def abort():
        client = RemoteS3(minio.endpoint, minio.access_key, minio.secret_key, now=time.time)
        async with contextlib.aclosing(client):
            await RemoteCopy(RemoteObject(client, "partial", "copy")).abort_uploads()

    trio.run(abort)
    left = list_keys(minio, "partial", "uploads")  # MinIO lists those of all buckets
    assert [key for key in left if key.startswith("copy")] == ["copy-of-another"]
