"""Runs MinIO for the benchmark."""

import contextlib
import shutil
import subprocess

from tests.bench.core import LoadedNode
from tests.support.e2e.cluster import free_port
from tests.support.e2e.network_namespaces import ADDRESS
from tests.support.minio.cluster import running_minio_cluster
from tests.support.minio.server import PROGRAM


def release():
    """Returns the name of the installed release."""
    return subprocess.check_output([PROGRAM, "--version"], text=True).split()[2]


@contextlib.contextmanager
def fresh_minio(bench, *, nodes, drives, tls, needed_bytes):
    """Yields a LoadedNode for a new MinIO store. See Bench.fresh_node."""
    with contextlib.ExitStack() as stack:
        root = bench.make_scratch(needed_bytes)
        stack.callback(shutil.rmtree, root)
        servers = stack.enter_context(
            running_minio_cluster(
                root, choose_addresses(nodes), bench.keys, tls=tls, drive_count=drives
            )
        )
        for server in servers:
            server.wait_ready(root, drives)
        yield LoadedNode(servers[0], root, bench.seconds, servers[1:])


def choose_addresses(nodes):
    """Returns a free address for each node."""
    return [f"{ADDRESS}:{free_port()}" for _ in range(nodes)]
