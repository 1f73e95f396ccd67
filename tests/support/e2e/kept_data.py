"""Fills a store with data that only snapshots hold, and checks that the store still has it."""

import re

import attrs

from cli.client import send_request
from cluster.admin.api.buckets import ListBucketUsage, SetBucketDedup
from cluster.admin.api.iam import CreateEncryptionKey
from cluster.admin.api.snapshots import CreateSnapshot, ListSnapshots, RemoveSnapshot
from cluster.register.overflow import MOST_KEPT
from tests.support.objects.local_store import noise
from tests.support.tier.processes import ask, upload
from tests.support.waiting import block_until

BUCKET = "kept"
KEY_NAME = "of-snapshots"
_KMS = {
    "x-amz-server-side-encryption": "aws:kms",
    "x-amz-server-side-encryption-aws-kms-key-id": KEY_NAME,
}


@attrs.frozen
class KeptData:
    """The objects of each snapshot of BUCKET by its name, and the bytes that only these hold."""

    snapshots: dict[str, dict[str, bytes]]
    kept_bytes: int

    def check(self, node):
        (listed,) = send_request(node.state, ListSnapshots(BUCKET)).buckets
        found = {one.name: read_objects(node, one.readable_as) for one in listed.snapshots}
        assert found == self.snapshots
        assert read_objects(node, BUCKET) == {}
        block_until(lambda: count_kept_bytes(node) == self.kept_bytes)

    def remove(self, node):
        for name in self.snapshots:
            send_request(node.state, RemoveSnapshot(BUCKET, name))
        block_until(lambda: count_kept_bytes(node) == 0)


def keep_data(node, *, with_shards_in_index=True) -> KeptData:
    """Leaves BUCKET empty. Its snapshots have each form of data, and one key has an overflow register."""
    ask(node, "PUT", f"/{BUCKET}")
    send_request(node.state, CreateEncryptionKey(KEY_NAME))
    objects = {"inline": noise(100), "files": noise(600_000)}
    if with_shards_in_index:
        objects["rows"] = noise(10_000)
    for key, body in objects.items():
        ask(node, "PUT", f"/{BUCKET}/{key}", body)
    objects |= {"encrypted": noise(300_000), "parts": noise(500_000), "shared": noise(1_100_000)}
    ask(node, "PUT", f"/{BUCKET}/encrypted", objects["encrypted"], headers=_KMS)
    upload(node, f"/{BUCKET}/parts", [objects["parts"]], {})
    send_request(node.state, SetBucketDedup(BUCKET, enabled=True))
    ask(node, "PUT", f"/{BUCKET}/shared", objects["shared"])
    send_request(node.state, SetBucketDedup(BUCKET, enabled=False))

    snapshots = {}
    for number in range(MOST_KEPT + 2):
        objects["busy"] = noise(400_000 + number)
        ask(node, "PUT", f"/{BUCKET}/busy", objects["busy"])
        name = send_request(node.state, CreateSnapshot(BUCKET, f"number-{number}")).name
        snapshots[name] = objects
        for key in objects:
            ask(node, "DELETE", f"/{BUCKET}/{key}")
        objects = {}
    size = sum(len(body) for shown in snapshots.values() for body in shown.values())
    block_until(lambda: size <= count_kept_bytes(node) < size + 100_000)
    return KeptData(snapshots, count_kept_bytes(node))


def read_objects(node, bucket):
    keys = re.findall("<Key>(.+?)</", ask(node, "GET", f"/{bucket}")[1].decode())
    return {key: ask(node, "GET", f"/{bucket}/{key}")[1] for key in keys}


def count_kept_bytes(node):
    (usage,) = send_request(node.state, ListBucketUsage(BUCKET))
    return usage.kept_bytes
