"""Processes append to one Delta table through different nodes. Only conditional PUTs keep their commits apart."""

import json
import subprocess
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.interop.applications import OBJECT_ACTIONS, declare_application
from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.real_clients import CLEAN_ENVIRONMENT, ENVIRONMENTS, run
from tests.support.migrate.stores import connect

pytestmark = pytest.mark.interop
PYTHON = ENVIRONMENTS / "deltalake" / "bin" / "python"
PROGRAM = str(PYTHON), str(Path(__file__).with_name("delta_table.py"))
WRITERS, COMMITS = 3, 8


def test_concurrent_writers_lose_no_commit_and_the_table_is_compacted(tmp_path):
    if not PYTHON.exists():
        pytest.skip("deltalake is not installed: run `make interop`")
    with running_cluster(tmp_path, nodes=WRITERS) as cluster, ExitStack() as stack:
        first = cluster.nodes[0]
        access_key, secret = declare_application(first, "lake", OBJECT_ACTIONS, prefix="events/")
        s3 = stack.enter_context(closing(connect(first)))

        def through(number: int) -> dict[str, str]:
            return CLEAN_ENVIRONMENT | {
                "AWS_ENDPOINT_URL": cluster.nodes[number].endpoint,
                "AWS_ACCESS_KEY_ID": access_key,
                "AWS_SECRET_ACCESS_KEY": secret,
                "AWS_REGION": "us-east-1",
                "AWS_ALLOW_HTTP": "true",
                "AWS_CONDITIONAL_PUT": "etag",
            }

        def count_data_files() -> int:
            return s3.list_objects_v2(Bucket="lake", Prefix="events/part-")["KeyCount"]

        run(*PROGRAM, "create", env=through(0))
        writers = []
        for number in range(WRITERS):
            command, pipe = [*PROGRAM, "append", str(number), str(COMMITS)], subprocess.PIPE
            writer = subprocess.Popen(command, env=through(number), stdin=pipe, stdout=pipe)
            writers.append(stack.enter_context(writer))
            stack.callback(writer.kill)
        assert [writer.stdout.readline() for writer in writers] == [b"ready\n"] * WRITERS
        for writer in writers:
            writer.stdin.close()
        assert [writer.wait(600) for writer in writers] == [0] * WRITERS

        names = sorted(["first", *(f"{w}-{n}" for w in range(WRITERS) for n in range(COMMITS))])
        table = json.loads(run(*PROGRAM, "read", env=through(1)))
        assert (table["version"], sorted(table["names"])) == (WRITERS * COMMITS, names)
        assert count_data_files() == len(names)
        assert len(json.loads(run(*PROGRAM, "compact", env=through(2)))) == len(names)
        assert count_data_files() == 1
        assert sorted(json.loads(run(*PROGRAM, "read", env=through(0)))["names"]) == names
