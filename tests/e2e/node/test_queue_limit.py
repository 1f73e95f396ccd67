"""The queues of a subscriber that is down stay within their limit, and every loss is reported (ADR 45)."""

import contextlib
import json

import pytest

from cli.client import send_request
from cluster.admin.api.replication import ResyncReplication
from ext.notifications import api
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.metrics.scraping import ADMIN_LISTENER, QUEUE_LIMIT_FAMILIES, Scraper, rises
from tests.support.migrate.stores import connect
from tests.support.notifications.receivers import Receiver, rules_xml
from tests.support.replication.sites import (
    ON,
    Link,
    add_remote,
    catch_up,
    create_versioned,
    differences,
    rule,
    set_rules,
    status,
)
from tests.support.tier.processes import ask
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
LIMIT = 32 << 10
LONG = "p" * 900  # so that a change has about 1 KiB
WRITES = 100  # the queues are measured after each 64 KiB


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    settings = NO_RESERVE | ADMIN_LISTENER | {
        "STORECTL_ADMIN_METRICS_PUBLIC": "true", "STORECTL_FEED_MAX_QUEUE_MIB": str(LIMIT / (1 << 20)),
    }  # fmt: skip
    node = NodeProcess(
        tmp_path_factory.mktemp("queues"), 1, "AKQUEUES", "a-secret-for-queues", (), settings
    )
    node.drive(1).mkdir()
    node.start()
    try:
        yield node
        assert " bug " not in node.log.read_text()
    finally:
        node.kill()


def test_a_dead_target_loses_its_oldest_events_and_says_how_many(node):
    def info():
        return send_request(node.state, api.ListTargets())[0]

    metrics = Scraper(node)
    with Receiver(lambda _: 503) as hook:
        send_request(
            node.state, api.AddTarget("hook", api.TargetSettings(kind="webhook", url=hook.url))
        )
        ask(node, "PUT", "/events")
        ask(node, "PUT", "/events", rules_xml("hook:webhook"), "notification")
        with metrics.expecting(
            rises("feed_overflowed_changes_total", consumer="notify"),
            rises("feed_queue_bytes"),
            rises("feed_queue_limit_ratio"),
        ):
            for size in range(WRITES):
                ask(node, "PUT", f"/events/{LONG}", bytes(size))
        node.kill()
        node.start()  # it measures the queues at once
        block_until(lambda: node.status()["queues"]["bytes"] <= LIMIT)
        before = info()
        assert 0 < before.pending < WRITES <= before.pending + before.dropped
        (backlog,) = node.status()["queues"]["backlogs"]
        assert 900 < backlog["bytes"] / backlog["changes"] < 2000
        for command in ("cluster", "status"), ("doctor",):
            printed = node.storectl(*command)
            text = " ".join((printed.stdout + printed.stderr).split())
            assert "the backlog of target hook takes about" in text
            assert f"{before.dropped} changes for target hook were dropped" in text

        hook.answer = lambda _: 200
        block_until(lambda: info().pending == 0)
        sizes = [
            json.loads(one.body)["Records"][0]["s3"]["object"]["size"] for one in hook.accepted
        ]
    assert sorted(set(sizes)) == list(range(min(sizes), WRITES))
    assert 0 < min(sizes) <= info().dropped
    send_request(node.state, api.RemoveTarget("hook", force=True))
    assert node.status()["queues"]["backlogs"] == []
    assert metrics.checked == QUEUE_LIMIT_FAMILIES


@pytest.mark.long
def test_replication_catches_up_on_all_that_overflowed_although_its_rules_have_changed(node):
    """The node is its own remote. Replicas arrive in "source" from "origin", and their changes are sent on."""

    def keys_of(bucket):
        return {one["Key"] for one in s3.list_objects_v2(Bucket=bucket).get("Contents", ())}

    def tag(key):
        s3.put_object_tagging(
            Bucket="source", Key=key, Tagging={"TagSet": [{"Key": "k", "Value": "v"}]}
        )

    with contextlib.closing(connect(node)) as s3, Link([node]) as link:
        for bucket in "source", "other":
            create_versioned(bucket, s3)
        add_remote(node, "far", link.endpoint, node)
        s3.put_object(Bucket="source", Key="logs/a/before the rule", Body=b"")
        set_rules(s3, "other", "far", rule("source"))
        s3.put_object(Bucket="other", Key="logs/a/replica", Body=b"")
        catch_up(node, "other")
        both_ways = {"SourceSelectionCriteria": {"ReplicaModifications": ON}}
        set_rules(s3, "source", "far", rule("other", Filter={"Prefix": "logs/a"}, **both_ways))
        link.cut()
        tag("logs/a/replica")
        keys = [f"logs/a/{LONG}{number}" for number in range(2 * WRITES)]
        for some in keys[:WRITES], keys[WRITES:]:
            for key in some:
                s3.put_object(Bucket="source", Key=key, Body=b"")
            block_until(lambda: status(node, "source")[0].backlog < WRITES)
        (waiting,) = status(node, "source")
        assert waiting.high_water_ms is None
        block_until(lambda: status(node, "source")[0].scan_backlog == 1)

        set_rules(s3, "source", "far", rule("other", Filter={"Prefix": "logs/"}, **both_ways))
        link.is_cut = False
        catch_up(node, "source")
        assert keys_of("other") == {"logs/a/replica", *keys}
        assert s3.get_object_tagging(Bucket="other", Key="logs/a/replica")["TagSet"]
        assert differences(node, "source") == []
        assert not any(one["dropped"] for one in node.status()["queues"]["backlogs"])


@pytest.mark.long
def test_a_scan_pauses_while_its_keys_are_refused_and_repeated_scans_are_merged(node):
    def resync():
        """Requests a scan, and returns the length of its queue."""
        send_request(node.state, ResyncReplication("scanned"))
        return status(node, "scanned")[0].scan_backlog

    most = LIMIT >> 10
    denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject"}
    policy = {"Statement": [denial | {"Resource": "arn:aws:s3:::closed/*"}]}
    with contextlib.closing(connect(node)) as s3:
        for bucket in "scanned", "closed":
            create_versioned(bucket, s3)
        s3.put_bucket_policy(Bucket="closed", Policy=json.dumps(policy))
        add_remote(node, "self", node.endpoint, node)
        for number in range(2 * most + 5):
            s3.put_object(Bucket="scanned", Key=f"{number:03}", Body=b"")
        set_rules(s3, "scanned", "self", rule("closed", ExistingObjectReplication=ON))
        last = {"Bucket": "scanned", "Key": f"{most - 1:03}"}
        block_until(lambda: s3.head_object(**last)["ReplicationStatus"] == "FAILED")
        for _ in range(5):
            resync()
        # A request can miss a scan that a delivery is just deferring. The next request merges it.
        block_until(lambda: resync() == most + 2)
        s3.delete_bucket_policy(Bucket="closed")
        catch_up(node, "scanned")
        assert differences(node, "scanned") == []
