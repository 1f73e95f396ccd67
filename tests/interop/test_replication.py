"""Replication under faults: between two clusters of three in both directions, and from such a cluster to MinIO."""

import contextlib
import random
import threading
import time

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from cli.client import call_node
from cluster.admin.api.replication import ResyncReplication
from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.node import running_node
from tests.support.migrate.stores import LATER, ODD_KEYS, connect, put_parts
from tests.support.minio.server import KMS_KEY, running_minio
from tests.support.replication.guide import RESTORE, RESTORE_FROM_OTHER, Guide
from tests.support.replication.sites import (
    ON,
    Link,
    add_remote,
    catch_up,
    contents,
    create_versioned,
    differences,
    rule,
    set_rules,
)

pytestmark = [pytest.mark.interop, pytest.mark.e2e, pytest.mark.slow]
BUCKET = "photos"


@contextlib.contextmanager
def writing(node, seed):
    """Writes, deletes and tags a few keys during the block. Provides the ids of the acknowledged versions."""
    stop, acknowledged, rng = threading.Event(), [], random.Random(seed)

    def write_once(s3):
        where, choice = {"Bucket": BUCKET, "Key": f"key{rng.randrange(12)}"}, rng.random()
        if choice < 0.15:
            acknowledged.append(s3.delete_object(**where)["VersionId"])
        elif choice < 0.3:
            tags = {"TagSet": [{"Key": "n", "Value": str(rng.random())}]}
            s3.put_object_tagging(**where, Tagging=tags)
        elif choice < 0.33:
            put_parts(s3, BUCKET, where["Key"], [5 << 20, 100])
        else:
            body = rng.randbytes(rng.choice((0, 100, 20_000, 300_000)))
            more = {"ServerSideEncryption": "AES256"} if choice > 0.8 else {}
            acknowledged.append(s3.put_object(**where, Body=body, **more)["VersionId"])

    def write():
        with contextlib.closing(connect(node)) as s3:
            while not stop.wait(0.2):
                with contextlib.suppress(BotoCoreError, ClientError):
                    write_once(s3)

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield acknowledged
    finally:
        stop.set()
        thread.join()


def after_writes(acknowledged, count=8):
    goal, deadline = len(acknowledged) + count, time.monotonic() + 300
    while len(acknowledged) < goal:
        assert time.monotonic() < deadline
        time.sleep(0.1)


def cause_faults(acknowledged, links, clusters):
    """Cuts the links, and kills the node of each cluster that sends and receives, also while the links are cut."""
    after_writes(acknowledged)
    for link in links:
        link.cut()
    after_writes(acknowledged)
    for cluster in clusters:
        cluster.nodes[0].kill()
    after_writes(acknowledged)
    for link in links:
        link.loses, link.is_cut = b"PUT", False
    after_writes(acknowledged, 20)
    for cluster in clusters:
        cluster.nodes[0].start()
        cluster.wait_ready()
        after_writes(acknowledged)
        cluster.nodes[1].kill()  # before the first is repaired, so some objects cannot be read
    after_writes(acknowledged)
    for cluster in clusters:
        cluster.nodes[1].start(wait=False)
    for cluster in clusters:
        cluster.wait_ready()


def test_two_clusters_become_equal_and_one_is_restored_from_the_other(tmp_path):
    for name in "east", "west":
        (tmp_path / name).mkdir()
    with (
        running_cluster(tmp_path / "west") as west,
        contextlib.closing(connect(west.nodes[2])) as there,
    ):
        with (
            running_cluster(tmp_path / "east") as east,
            contextlib.closing(connect(east.nodes[2])) as here,
            Link(west.nodes) as to_west,
            Link(east.nodes) as to_east,
        ):
            create_versioned(BUCKET, here, there)
            both = rule(BUCKET, SourceSelectionCriteria={"ReplicaModifications": ON})
            add_remote(east.nodes[2], "west", to_west.endpoint, west.nodes[0])
            add_remote(west.nodes[2], "old", to_east.endpoint, east.nodes[0])
            set_rules(here, BUCKET, "west", both)
            set_rules(there, BUCKET, "old", both)
            with writing(east.nodes[2], 1) as ours, writing(west.nodes[2], 2) as theirs:
                cause_faults(ours, (to_west, to_east), (east, west))
            for cluster in east, west, east, west:
                catch_up(cluster.nodes[2], BUCKET, 400)
            original = contents(here, BUCKET)
            assert contents(there, BUCKET) == original
            assert {*ours, *theirs} <= {
                one["VersionId"] for key in original.values() for one in key
            }
            assert differences(east.nodes[2], BUCKET, replicas=True) == []
        with running_node(tmp_path / "new") as new, contextlib.closing(connect(new)) as s3:
            urls = {"https://s3.east.example.com": new.endpoint}
            Guide(tmp_path, {"west": west.nodes[2], "new": new}, urls).run(RESTORE)
            assert contents(s3, BUCKET) == original


def kept_by_minio(s3):
    """Returns the objects of each key. MinIO drops a delete marker that hides nothing, so only a current one counts."""
    found = contents(s3, BUCKET, is_exact=False).items()
    objects = {key: [one for one in versions if "data" in one] for key, versions in found}
    return {key: versions for key, versions in objects.items() if versions}


def test_minio_becomes_equal_and_the_cluster_is_restored_from_it(tmp_path):
    with contextlib.ExitStack() as stack:
        minio_stack = stack.enter_context(contextlib.ExitStack())
        servers = [minio_stack.enter_context(running_minio(tmp_path / "minio"))]
        with (
            running_cluster(tmp_path) as east,
            contextlib.closing(connect(east.nodes[2])) as here,
            Link(servers) as link,
        ):
            node, there = east.nodes[2], connect(servers[0])
            create_versioned(BUCKET, here, there, ObjectLockEnabledForBucket=True)
            for key in ODD_KEYS:
                here.put_object(Bucket=BUCKET, Key=key, Body=b"" if key.endswith("/") else b"old")
            add_remote(node, "minio", link.endpoint, servers[0])
            to_key = {"EncryptionConfiguration": {"ReplicaKmsKeyID": KMS_KEY}}
            set_rules(
                here,
                BUCKET,
                "minio",
                rule(BUCKET, ExistingObjectReplication=ON, Destination=to_key),
            )
            where = {"Bucket": BUCKET, "Key": "locked"}
            here.put_object(**where, Body=b"1", ServerSideEncryption="aws:kms")
            with writing(node, 1) as acknowledged:
                cause_faults(acknowledged, [link], [east])
                there.close()
                minio_stack.close()
                after_writes(acknowledged)
                servers[0] = minio_stack.enter_context(
                    running_minio(tmp_path / "minio", servers[0])
                )
                after_writes(acknowledged)
            there = stack.enter_context(contextlib.closing(connect(servers[0])))
            here.put_object_legal_hold(**where, LegalHold={"Status": "ON"})
            here.put_object_retention(
                **where, Retention={"Mode": "COMPLIANCE", "RetainUntilDate": LATER}
            )
            catch_up(node, BUCKET, 400)
            original = kept_by_minio(here)
            assert kept_by_minio(there) == original
            assert differences(node, BUCKET) == []

            lost = there.head_object(Bucket=BUCKET, Key=ODD_KEYS[0])["VersionId"]
            there.delete_object(Bucket=BUCKET, Key=ODD_KEYS[0], VersionId=lost)
            assert differences(node, BUCKET) == [(ODD_KEYS[0], "is missing")]
            call_node(node.state, ResyncReplication(BUCKET))
            catch_up(node, BUCKET, 400)
            assert kept_by_minio(there) == original

        with running_node(tmp_path / "new") as new, contextlib.closing(connect(new)) as s3:
            assert new.storectl("encryption-key", "create", KMS_KEY).returncode == 0
            (tmp_path / "other.secret").write_text(servers[0].secret_key)
            (tmp_path / "root.secret").write_text(new.secret_key)
            names = {
                "https://s3.other.example.com": servers[0].endpoint,
                "https://s3.east.example.com": new.endpoint,
                "OTHER_KEY": servers[0].access_key,
                "EAST_KEY": new.access_key,
            }
            Guide(tmp_path, {"new": new}, names).run(RESTORE_FROM_OTHER)
            assert kept_by_minio(s3) == original
