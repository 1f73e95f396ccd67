"""Helpers for tests that use tiers with real processes."""

import contextlib
import re
import time
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.support.e2e.client import Client
from tests.support.e2e.node import NodeProcess, running_node
from tests.support.metrics.scraping import Scraper, becomes, rises

QUICK = "[ext.tier]\npart_mib = 5\npoll_seconds = 0.2\ngrace_seconds = 0.1\nretry_seconds = 0.2\n"


def transition_rule(tier: str, prefix: str = "") -> bytes:
    """Returns a configuration that moves current and noncurrent versions at once."""
    named = f"<StorageClass>{tier}</StorageClass>"
    return (
        f"<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter><Prefix>{prefix}</Prefix></Filter>"
        f"<Transition><Days>0</Days>{named}</Transition><NoncurrentVersionTransition><NoncurrentDays>0"
        f"</NoncurrentDays>{named}</NoncurrentVersionTransition></Rule></LifecycleConfiguration>"
    ).encode()


def run(node: NodeProcess, *command: str, status: int = 0) -> str:
    """Runs a command, and returns what it has printed."""
    done = node.storectl(*command)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def ask(server, method, path, body=b"", query="", headers=None, *, status=(200, 202, 204, 206)):
    """Sends a request with the root key of a server, and returns the headers and the body."""
    with contextlib.closing(
        Client(server.endpoint, server.access_key, server.secret_key)
    ) as client:
        found, *answer = client.ask(method, path, body, query, headers)
    assert found in status, answer
    return answer


def list_keys(server, bucket: str, query: str = "versions") -> list[str]:
    """Returns the key of every version and delete marker of a bucket."""
    return re.findall(
        r"<Key>(.*?)</Key>", ask(server, "GET", f"/{bucket}", query=query)[1].decode()
    )


def add_remote(node: NodeProcess, name: str, server, *options: str) -> None:
    secret = Path(node.root, "remote.secret")
    secret.write_text(server.secret_key)
    keys = "--access-key", server.access_key, "--secret-file", str(secret)
    run(node, "remote", "add", name, server.endpoint, *keys, *options)


@contextlib.contextmanager
def other_store(*buckets: str) -> Iterator[NodeProcess]:
    """Runs a store of one drive that has these buckets."""
    with (
        TemporaryDirectory() as root,
        running_node(Path(root), drives=1, arguments=("--erasure=1+0",)) as other,
    ):
        for bucket in buckets:
            ask(other, "PUT", f"/{bucket}")
        yield other


def add_tier(node: NodeProcess, tier: str, server, bucket: str, *options: str) -> None:
    """Makes a new bucket of a server a tier. `options` are for the remote, which is named after the bucket.

    `tier add` refuses the node itself, so such a tier is first added on another store, and then moved by force.
    """
    if server is node:
        with other_store() as other:
            add_tier(node, tier, other, bucket)
        ask(node, "PUT", f"/{bucket}")
        add_remote(node, bucket, node, "--replace", "--force", *options)
        return
    ask(server, "PUT", f"/{bucket}")
    add_remote(node, bucket, server, *options)
    run(node, "tier", "add", tier, "--remote", bucket, "--bucket", bucket)


def move(node, bucket, tier):
    """Moves the versions of a bucket to a tier, and returns what `tier run` has printed."""
    ask(node, "PUT", f"/{bucket}", transition_rule(tier), "lifecycle")
    return run(node, "tier", "run", bucket)


def upload(node, path, parts, headers, part_headers=None):
    """Stores an object in parts."""
    created = ask(node, "POST", path, query="uploads", headers=headers)[1].decode()
    query, listed = "uploadId=" + re.search("<UploadId>(.*?)<", created)[1], ""
    for number, part in enumerate(parts, 1):
        etag = ask(node, "PUT", path, part, f"partNumber={number}&{query}", part_headers)[0]["etag"]
        listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
    ask(node, "POST", path, body, query)


def move_to_a_tier(node: NodeProcess, metrics: Scraper) -> None:
    """Changes the metrics of tiers. The node is its own remote, and the object is too small to have shard files."""
    add_tier(node, "COLD", node, "cold", "--trust", node.settings["STORECTL_S3_TLS_CERTIFICATE"])
    ask(node, "PUT", "/warm")
    ask(node, "PUT", "/warm/key", bytes(20_000))
    with metrics.expecting(
        becomes("bucket_tiered_bytes", 20_000, bucket="warm"),
        rises("tier_operations_total", 1, tier="COLD", operation="transition", result="ok"),
        rises("tier_transferred_bytes_total", 20_032, tier="COLD", direction="sent"),
    ):
        any_size = {"x-amz-transition-default-minimum-object-size": "varies_by_storage_class"}
        ask(node, "PUT", "/warm", transition_rule("COLD"), "lifecycle", any_size)
    metrics.has("tier_lost_copies", 0, tier="COLD")
    metrics.has("tier_checked_timestamp_seconds", pytest.approx(time.time(), abs=600), tier="COLD")
