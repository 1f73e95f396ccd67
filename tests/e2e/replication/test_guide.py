"""Follows the guide with the AWS CLI. The source has three nodes with gateways, and loses one, and then all."""

import contextlib
import random

import pytest

from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.node import running_node
from tests.support.migrate.stores import connect
from tests.support.replication.guide import COMMANDS, RESTORE, RESTORE_FROM_OTHER, Guide
from tests.support.replication.sites import contents

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def test_the_guide(tmp_path):
    (tmp_path / "cat.jpg").write_bytes(random.randbytes(9 << 20))  # in two parts
    with (
        running_node(tmp_path / "west", drives=1) as west,
        running_node(tmp_path / "new", drives=1) as new,
    ):
        urls = {
            "https://s3.west.example.com": west.endpoint,
            "https://s3.east.example.com": new.endpoint,
        }
        guide = Guide(tmp_path, {"west": west, "new": new}, urls)
        with running_cluster(tmp_path, drives=1, erasure="2+1") as east:
            guide.nodes["east"] = east.nodes[1]
            with contextlib.closing(connect(east.nodes[1])) as s3:
                s3.create_bucket(Bucket="photos")
                s3.put_object(Bucket="photos", Key="old.jpg", Body=b"from before versioning")
                guide.run("Prepare the destination")
                guide.run("Start to replicate")
                east.nodes[0].kill()  # it has been sending
                assert guide.run("Watch it")[-1] == '"COMPLETED"\n'
                guide.run("Limit the bandwidth")
                verified = guide.run("Check and repair the destination")[-1]
                assert verified == "2 versions compared, 0 differences\n"
                original = contents(s3, "photos")
        assert guide.run(RESTORE)[-1] == verified
        with contextlib.closing(connect(new)) as s3:
            assert contents(s3, "photos") == original


def test_every_section_with_commands_is_run():
    # tests/interop/test_replication.py runs the last one.
    assert [heading for heading, commands in COMMANDS.items() if commands][5:] == [
        RESTORE,
        RESTORE_FROM_OTHER,
    ]
