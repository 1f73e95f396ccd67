"""Objects on both sides of every size that chooses a path are stored where they belong, and are read back."""

import contextlib
import hashlib
import random

import pytest

from cluster.base import path_sizes
from cluster.base.path_sizes import ROW_SHARD_BYTES, SMALL_SHARD_BYTES
from tests.support.e2e.client import Client
from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.node import running_node

pytestmark = pytest.mark.e2e


def list_sizes(k):
    """Returns the object sizes around each limit. A limit for shards applies to a k-th of the object."""
    limits = {
        size * (k if "SHARD" in name else 1)
        for name, size in vars(path_sizes).items()
        if name.isupper()
    }
    return sorted(limit + more for limit in limits for more in (-1, 0, 1))


def check_sizes(node, k, row_bytes):
    with contextlib.closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
        assert client.ask("PUT", "/sizes")[0] == 200
        for size in list_sizes(k):
            path, body = f"/sizes/{size}", random.Random(size).randbytes(size)
            status, headers, _ = client.ask("PUT", path, body)
            assert (status, headers["etag"]) == (200, f'"{hashlib.md5(body).hexdigest()}"')
            assert any(node.root.glob("drive*/shards/*/*")) == (size > k * row_bytes), size
            assert client.ask("PUT", "/sizes/copy", headers={"x-amz-copy-source": path})[0] == 200
            for read in (path, "/sizes/copy"):
                assert client.ask("GET", read)[2] == body, size
            for start, stop in ((0, 1), (1, size), (size - 2, size), (size - 1, size)):
                wanted = {"range": f"bytes={start}-{stop - 1}"}
                assert client.ask("GET", path, headers=wanted)[2] == body[start:stop], size


@pytest.mark.parametrize(
    ("drives", "k", "workers"),
    [
        (1, 1, 3),
        (6, 4, 1),
        pytest.param(1, 1, 1, marks=pytest.mark.long),
        pytest.param(6, 4, 3, marks=pytest.mark.long),
    ],
)
def test_one_node(tmp_path, drives, k, workers):
    with running_node(tmp_path, drives=drives, arguments=(f"--workers={workers}",)) as node:
        check_sizes(node, k, ROW_SHARD_BYTES)


@pytest.mark.long
def test_a_cluster(tmp_path):
    with running_cluster(tmp_path) as cluster:
        check_sizes(cluster.nodes[0], 4, SMALL_SHARD_BYTES)
