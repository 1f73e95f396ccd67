"""`python -m tests.bench.dedup [space]`: the CPU cost or the space savings of deduplication on one 4+2 node."""

import contextlib
import os
import statistics
import sys
import tempfile
import time
from pathlib import Path

from cli.chaos.clients import ClientConnection
from cli.chaos.messages import HttpRequest
from cli.client import send_request
from cluster.admin.api.buckets import SetBucketDedup
from cluster.state.secrets import KeyPair
from tests.support.e2e.node import running_node

MIB = 1 << 20
REQUESTS = {64 << 10: 40, MIB: 20, 64 * MIB: 1}  # in each round, by size
ROUNDS = 3


def cpu_seconds(node):
    fields = Path(f"/proc/{node.process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def used_mib(node, pattern):
    return sum(path.stat().st_blocks for path in node.root.glob(f"drive*/{pattern}")) * 512 / MIB


def send(client, method, path, body=b"", headers=None):
    """Sends a request whose payload is not signed, so that the server computes no SHA-256 for the signature."""
    status = client.send(HttpRequest(method, path, "", body, headers or {})).status
    assert status == 200, status


def measure_space(node, client):
    body = os.urandom(64 * MIB)
    for number in range(100):
        send(client, "PUT", f"/shared/equal-{number}", body)
        if number in {0, 99}:
            time.sleep(1)
            places = {"shards": "*/*/*", "indexes": "meta.db", "their logs": "meta.db-log"}
            sizes = (f"{name} {used_mib(node, where):.1f} MiB" for name, where in places.items())
            print(f"{number + 1} uploads of the same 64 MiB: {', '.join(sizes)}")


def measure_costs(node, client, size, count):
    tail, source = os.urandom(size - 16), {"x-amz-copy-source": f"shared/{size}-0"}
    kinds = {
        "PUT, off": lambda n: ("PUT", f"/plain/{n}", os.urandom(16) + tail),
        "PUT, new": lambda n: ("PUT", f"/shared/{n}", os.urandom(16) + tail),
        "PUT, duplicate": lambda n: ("PUT", f"/shared/same-{n}", bytes(16) + tail),
        "copy, off": lambda n: ("PUT", f"/plain/copy-{n}", b"", source),
        "copy, shared": lambda n: ("PUT", f"/shared/copy-{n}", b"", source),
        "GET, off": lambda n: ("GET", f"/plain/{n}"),
        "GET, shared": lambda n: ("GET", f"/shared/{n}"),
    }
    spent = {kind: [] for kind in kinds}
    for round_number in range(ROUNDS):
        first = round_number * count
        for kind, request in kinds.items():
            begun = cpu_seconds(node)
            for number in range(first, first + count):
                send(client, *request(f"{size}-{number}"))
            spent[kind].append((cpu_seconds(node) - begun) / count * 1000)
    medians = (f"{kind} {statistics.median(times):.1f}" for kind, times in spent.items())
    print(f"{size >> 10} KiB, ms of CPU for each request: {'; '.join(medians)}")


def main():
    with (
        tempfile.TemporaryDirectory() as root,
        running_node(Path(root)) as node,
        contextlib.closing(
            ClientConnection(
                node.endpoint, KeyPair(access_key=node.access_key, secret_key=node.secret_key)
            )
        ) as client,
    ):
        for bucket in "plain", "shared":
            send(client, "PUT", f"/{bucket}")
        send_request(node.state, SetBucketDedup("shared", enabled=True))
        if sys.argv[1:] == ["space"]:
            measure_space(node, client)
        else:
            for size, count in REQUESTS.items():
                measure_costs(node, client, size, count)


if __name__ == "__main__":
    main()
