"""Real clients side by side: what one writes through a node it reads through the others, also while a node dies."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor

import attrs
import pytest

from tests.support.e2e.cluster import running_cluster, use_transport
from tests.support.e2e.node import NodeProcess
from tests.support.e2e.real_clients import HERE, in_environment, run
from tests.support.programs import require

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


@attrs.frozen
class Turn:
    """The nodes that the clients use now: they write through the first, and read through the last."""

    name: str
    nodes: list[NodeProcess]
    tree: object  # a directory with files

    @property
    def ends(self):
        return self.nodes[0].endpoint, self.nodes[-1].endpoint

    @property
    def keys(self):
        return {
            "AWS_ACCESS_KEY_ID": self.nodes[0].access_key,
            "AWS_SECRET_ACCESS_KEY": self.nodes[0].secret_key,
            "AWS_DEFAULT_REGION": "us-east-1",
        }


def read_tree(directory):
    return {
        str(path.relative_to(directory)): path.read_bytes()
        for path in directory.rglob("*")
        if path.is_file()
    }


def use_boto3(turn, _):
    endpoints = [node.endpoint for node in turn.nodes]
    script = str(HERE / "boto3_across_nodes.py")
    keys = turn.nodes[0].access_key, turn.nodes[0].secret_key
    run(in_environment("boto3", "python"), script, *keys, turn.name, *endpoints)


def use_awscli(turn, directory):
    keys = turn.keys | {"AWS_CONFIG_FILE": str(directory / "none")}

    def aws(endpoint, *arguments):
        return run(
            in_environment("awscli", "aws"), "--endpoint-url", endpoint, "s3", *arguments, env=keys
        )

    written, read = turn.ends
    aws(written, "mb", f"s3://by-awscli-{turn.name}")
    aws(written, "cp", "--recursive", str(turn.tree), f"s3://by-awscli-{turn.name}")
    listed = aws(read, "ls", "--recursive", f"s3://by-awscli-{turn.name}")
    assert all(name in listed for name in read_tree(turn.tree))
    aws(read, "cp", "--recursive", f"s3://by-awscli-{turn.name}", str(directory / "back"))
    assert read_tree(directory / "back") == read_tree(turn.tree)


def use_rclone(turn, directory):
    def rclone(endpoint, *arguments):
        remote = {
            "RCLONE_CONFIG": str(directory / "none"),
            "RCLONE_CONFIG_STORE_TYPE": "s3",
            "RCLONE_CONFIG_STORE_PROVIDER": "Other",
            "RCLONE_CONFIG_STORE_ENV_AUTH": "true",
            "RCLONE_CONFIG_STORE_ENDPOINT": endpoint,
        }
        run(require("rclone"), *arguments, env=turn.keys | remote)

    written, read = turn.ends
    bucket = f"store:by-rclone-{turn.name}"
    rclone(written, "copy", str(turn.tree), bucket)
    rclone(read, "check", "--download", str(turn.tree), bucket)


def use_restic(turn, directory):
    def restic(endpoint, *arguments):
        repository = f"s3:{endpoint}/by-restic-{turn.name}"
        settings = {"RESTIC_PASSWORD": "of a test", "RESTIC_REPOSITORY": repository}
        run(require("restic"), "--no-cache", *arguments, env=turn.keys | settings)

    written, read = turn.ends
    restic(written, "init")
    restic(written, "backup", str(turn.tree))
    restic(read, "restore", "latest", "--target", str(directory))
    assert read_tree(directory / turn.tree.relative_to("/")) == read_tree(turn.tree)


CLIENTS = {"boto3": use_boto3, "awscli": use_awscli, "rclone": use_rclone, "restic": use_restic}


def use_all(turn, root):
    """Runs all clients concurrently."""
    with ThreadPoolExecutor(len(CLIENTS)) as pool:
        runs = []
        for name, use in CLIENTS.items():
            directory = root / f"{name}-{turn.name}"
            directory.mkdir()
            runs.append(pool.submit(use, turn, directory))
        for one in runs:
            one.result()


@pytest.mark.long
def test_clients_read_through_one_node_what_they_wrote_through_another_while_a_third_dies(
    tmp_path, monkeypatch
):
    tree = tmp_path / "tree"
    (tree / "sub").mkdir(parents=True)
    (tree / "small.txt").write_bytes(b"small")
    (tree / "sub" / "large.bin").write_bytes(os.urandom((9 << 20) + 3))
    use_transport(monkeypatch, "tcp")
    with running_cluster(tmp_path) as cluster:
        first, second, third = cluster.nodes
        use_all(Turn("all", [first, second, third], tree), tmp_path)
        death = threading.Timer(1.5, second.kill)  # when all clients are at work
        death.start()
        use_all(Turn("two", [third, first], tree), tmp_path)
        death.join()
        for log in tmp_path.glob("node*/log-*.txt"):
            assert "Traceback" not in log.read_text(), log
