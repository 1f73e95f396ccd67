"""Every metric of a single node changes when the thing that it counts happens, whichever process does the work."""

import contextlib
import copy
import http.client
import os
import platform
import signal
import time
from pathlib import Path

import pytest

from cli.chaos import faults
from cli.client import call_node
from cli.serve.supervisor import STORAGE_NAME, find_children
from cluster.admin.api.base import AdminCaller
from cluster.admin.api.callers import StartSession
from cluster.admin.api.traffic import GetGrowth
from cluster.admin.service import supervise_operation
from cluster.base.meters import METERS
from cluster.base.supervision import TaskFailed
from ext.api import connect_consumers
from ext.metrics.extension import setup_metrics
from ext.notifications.api import AddTarget, TargetSettings
from s3.service import Failure
from storectl import __version__
from tests.support.certificates import make_files
from tests.support.e2e.callers import signed_in
from tests.support.e2e.client import client_of
from tests.support.e2e.expiry_rules import RULES
from tests.support.e2e.gateways import gateways_of, start_gateways
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.e2e.process_usage import cpu_seconds
from tests.support.load.hostile import Target
from tests.support.metrics.scraping import (
    ADMIN_LISTENER,
    CLUSTER_FAMILIES,
    FEED_FAMILIES,
    GRPC_FAMILIES,
    LDAP_FAMILIES,
    MOVE_FAMILIES,
    ZONE_FAMILIES,
    Scraper,
    becomes,
    fetch,
    rises,
)
from tests.support.metrics.traffic import MIB, ask
from tests.support.notifications.receivers import Receiver, rules_xml
from tests.support.replication.sites import replicate_to_itself
from tests.support.tier.processes import move_to_a_tier
from tests.support.waiting import block_until, eventually
from tests.support.website.processes import serve_a_logged_website, web_configuration

VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
SETTINGS = {
    "STORECTL_ADMIN_METRICS_PUBLIC": "true",
    "STORECTL_DRIVE_READ_GRACE_SECONDS": "1",
    "STORECTL_NODE_WORKERS": "4",  # three gateways, which serve all clients
    "STORECTL_S3_IDLE_SECONDS": "10",  # the node keeps connections to itself, whose end one step waits for
    "STORECTL_S3_LIFECYCLE_DAY_SECONDS": "1",
    "STORECTL_S3_MAX_CONNECTIONS_PER_ADDRESS": "24",
    "STORECTL_S3_UPLOAD_DAYS": "10000",
    "STORECTL_S3_UPLOAD_PAUSE_SECONDS": "3",
}
ABORT_RULE = RULES.replace(
    b"</Rule>",
    b"<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation>"
    b"</AbortIncompleteMultipartUpload></Rule>",
)


@pytest.mark.long
@pytest.mark.e2e
def test_every_metric_of_a_node_changes(tmp_path):
    certificate = make_files(tmp_path)
    tls = {
        "STORECTL_S3_TLS_CERTIFICATE": str(tmp_path / "cert.pem"),
        "STORECTL_S3_TLS_KEY": str(tmp_path / "key.pem"),
    }
    audit = {"STORECTL_AUDIT_FILE": str(tmp_path / "audit.jsonl")}
    settings = NO_RESERVE | ADMIN_LISTENER | SETTINGS | tls | audit
    arguments = ("--erasure=2+1", web_configuration(tmp_path))
    node = NodeProcess(tmp_path, 3, "AKMETRICS", "a-secret-for-metrics", arguments, settings)
    for number in 1, 2, 3:
        node.drive(number).mkdir()
    started, metrics = time.time(), Scraper(node)
    node.start()
    try:
        version = __version__
        labels = {"python": platform.python_version(), "cluster_id": node.status()["cluster"]}
        metrics.has("build_info", 1, version=version, **labels)
        metrics.has(
            "node_start_timestamp_seconds", pytest.approx(started, abs=time.time() - started)
        )
        metrics.has(
            "tls_certificate_expiry_timestamp_seconds", certificate.not_valid_after_utc.timestamp()
        )
        for step in (
            serve_requests,
            keep_busy,
            fill_buckets,
            serve_a_logged_website,
            deduplicate,
            keep_in_a_snapshot,
            replicate_to_itself,
            move_to_a_tier,
            misbehave,
            damage_shards,
            notify,
            administer,
            authenticate,
            upload_beside_a_hung_drive,
            kill_gateways,
        ):
            start_gateways(node)
            step(node, metrics)
        metrics.lint()
        lose_the_quorum(node, metrics)
    finally:
        node.kill()
    assert len(METERS) >= 66
    elsewhere = FEED_FAMILIES | GRPC_FAMILIES | LDAP_FAMILIES | MOVE_FAMILIES | ZONE_FAMILIES
    elsewhere |= {"kubernetes_evictions_refused"}  # see tests/kubernetes/test_evictions.py
    elsewhere |= {"uploads_waiting"}  # in test_admission.py
    elsewhere |= {"minio_import_keys", "minio_import_gaps"}  # see tests/e2e/minio/
    assert (
        METERS.keys() - metrics.checked - elsewhere
        == CLUSTER_FAMILIES
        | {
            "internal_errors_total",
            "declaration_refused",  # see tests/e2e/node/test_apply.py
            "cluster_replaced_nodes",  # see tests/e2e/cluster/test_lost_volumes.py
            "node_may_be_copy",  # see tests/e2e/recovery/test_copied_stores.py
            "cluster_revoked_nodes",  # see tests/e2e/rotation/test_theft.py, also for the next one
            "cluster_exposed_secrets",
            "shard_sync_groups_total",  # see tests/cluster/engine/local/shards/test_group_sync.py, also for the next
            "shard_sync_group_files_total",
            "journal_missing",  # see tests/e2e/recovery/test_backups.py
            "key_server_up",  # see tests/cluster/node/rotation/test_key_server.py
            "rewrapped_records_total",  # see tests/cluster/node/rotation/test_steps.py, also for the next two
            "rotation_in_progress",
            "secret_rotated_timestamp_seconds",
            "role_sessions_total",  # see tests/e2e/identity/test_iam_api.py
            "fork_turned_off",  # see tests/e2e/recovery/test_fork_of_a_node.py
            "copies_refused_total",  # see tests/cluster/transport/test_claims.py
        }
    )


def serve_requests(node, metrics):
    put, get = {"operation": "PutObject"}, {"operation": "GetObject"}
    with metrics.expecting(rises("cluster_buckets", 1), rises("metadata_commit_duration_seconds")):
        ask(node, "PUT", "/photos")
    with metrics.expecting(
        rises("s3_requests_total", 1, status="200", **put),
        rises("s3_received_bytes_total", 16 * MIB, **put),
        rises("s3_upload_size_bytes", 1),
        rises("s3_accepted_connections_total", 1),
        rises("bucket_received_bytes_total", 16 * MIB, bucket="photos"),
        rises("erasure_encoded_bytes_total", 16 * MIB),
        rises("shard_written_bytes_total", 24 * MIB),
        rises("rpc_requests_total", method="Submit"),
        rises("process_cpu_seconds_total"),
        rises("storage_process_cpu_seconds_total"),
        rises("process_resident_memory_bytes"),
    ):
        ask(node, "PUT", "/photos/large", os.urandom(16 * MIB))
    storage_pid = find_children(node.process.pid)[STORAGE_NAME]
    used_before = cpu_seconds(storage_pid)
    reported = metrics.value("storage_process_cpu_seconds_total")
    tolerance = 0.03  # the kernel counts in ticks of 10 ms
    assert used_before - tolerance <= reported <= cpu_seconds(storage_pid) + tolerance

    def counts_all_threads():
        pids = find_children(node.process.pid).values()
        threads = sum(len(list(Path(f"/proc/{pid}/task").iterdir())) for pid in pids)
        assert metrics.value("process_threads") == threads

    eventually(counts_all_threads)  # idle threads end at any time
    metrics.checked.add("process_threads")
    with metrics.expecting(
        rises("s3_request_duration_seconds", 5, **get),
        rises("s3_time_to_first_byte_seconds", 5, **get),
        rises("s3_sent_bytes_total", 500, **get),
        rises("bucket_requests_total", 5, bucket="photos"),
        rises("bucket_sent_bytes_total", 500, bucket="photos"),
        rises("metadata_query_duration_seconds"),
        rises("audit_records_total", result="delivered"),
    ):
        for _ in range(5):
            ask(node, "GET", "/photos/large", headers={"range": "bytes=0-99"}, status=206)
    with metrics.expecting(rises("s3_errors_total", 1, code="NoSuchBucket")):
        ask(node, "GET", "/invented/key", status=404)
    assert "invented" not in metrics.text()
    with metrics.expecting(
        rises("health_checks_total", 1, status="200"), rises("s3_requests_total", 0)
    ):
        assert fetch(node.endpoint, "/-/live")[0] == 200
    public = (
        b'{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:ListBucket", '
        b'"Resource": "arn:aws:s3:::photos"}}'
    )
    ask(node, "PUT", "/photos", public, "policy", status=204)
    with metrics.expecting(rises("s3_anonymous_requests_total", 1)):
        assert fetch(node.endpoint, "/photos")[0] == 200


def keep_busy(node, metrics):
    def check():
        for _ in range(20):
            ask(node, "GET", "/")
        assert metrics.value("background_waiting_requests") > 0

    eventually(check)
    metrics.checked.add("background_waiting_requests")


def fill_buckets(node, metrics):
    bucket = {"bucket": "drafts"}
    ask(node, "PUT", "/drafts")
    ask(node, "PUT", "/drafts", VERSIONING, "versioning")
    metrics.has("cluster_objects", 1)  # the node may have cached the usage before the first upload
    with metrics.expecting(
        rises("cluster_objects", 1),
        rises("cluster_stored_bytes", 30),
        becomes("bucket_objects", 1, **bucket),
        becomes("bucket_versions", 3, **bucket),
        becomes("bucket_delete_markers", 1, **bucket),
        becomes("bucket_multipart_uploads", 1, **bucket),
        becomes("bucket_stored_bytes", 30, **bucket),
        becomes("bucket_quota_bytes", MIB, **bucket),
        becomes("bucket_quota_objects", 50, **bucket),
    ):
        for key in "aab":
            ask(node, "PUT", f"/drafts/{key}", bytes(10))
        ask(node, "DELETE", "/drafts/b", status=204)
        ask(node, "POST", "/drafts/c", b"", "uploads")
        quota = node.storectl("bucket", "quota", "drafts", "--bytes=1MiB", "--objects=50")
        assert quota.returncode == 0, quota.stderr
    (today,) = call_node(node.state, GetGrowth("drafts"))
    assert (today.objects, today.bytes) == (1, 30)
    # A smaller object would count with the size of its metadata.
    with metrics.expecting(rises("bucket_counted_bytes", 5000, **bucket)):
        ask(node, "PUT", "/drafts/d", bytes(5000))
    with metrics.expecting(
        rises("lifecycle_expired_versions_total", 1),
        rises("lifecycle_aborted_uploads_total", 1),
        rises("shard_collected_bytes_total", 3 * MIB),
        rises("event_loop_lag_seconds"),
    ):
        ask(node, "PUT", "/photos/tmp/old", bytes(2 * MIB))
        ask(node, "POST", "/photos/tmp/abandoned", b"", "uploads")
        ask(node, "PUT", "/photos", ABORT_RULE, "lifecycle")


def deduplicate(node, metrics):
    ask(node, "PUT", "/shared")
    assert node.storectl("bucket", "dedup", "shared", "on").returncode == 0
    with metrics.expecting(
        rises("dedup_written_bytes_total", 5000, result="duplicate"),
        becomes("dedup_shared_bytes", 15_000),
        becomes("dedup_saved_bytes", 10_000),
    ):
        for key in "ab":
            ask(node, "PUT", f"/shared/{key}", bytes(5000))
        ask(node, "PUT", "/shared/c", headers={"x-amz-copy-source": "shared/a"})


def keep_in_a_snapshot(node, metrics):
    ask(node, "PUT", "/kept")
    ask(node, "PUT", "/kept/key", bytes(5000))
    assert node.storectl("snapshot", "create", "kept").returncode == 0
    with metrics.expecting(rises("bucket_snapshot_bytes", bucket="kept")):
        ask(node, "DELETE", "/kept/key", status=204)


def misbehave(node, metrics):
    with metrics.expecting(rises("s3_incomplete_responses_total", 1)), client_of(node) as client:
        with metrics.expecting(becomes("s3_requests_in_flight", 1), rises("buffer_used_bytes")):
            client.begin("GET", "/photos/large", b"", 0)  # and never reads it
        metrics.has("s3_connections", 1)
    cancelled = rises("s3_requests_total", 1, status="499")
    with client_of(node) as client, metrics.expecting(rises("s3_slow_clients_total", 1), cancelled):
        client.begin("PUT", "/photos/stalled", bytes(MIB), 1000)
    target = Target(node.endpoint, node.access_key, node.secret_key)
    with contextlib.ExitStack() as stack, metrics.expecting(rises("s3_refused_connections_total")):

        def is_refused():
            for _ in range(80):  # with an unfinished request, a connection is not idle
                with contextlib.suppress(OSError):
                    stack.enter_context(target.begin(b"GET / HTTP/1.1\r\n", 60))
            return "ConnectionsRefused" in node.log.read_text()

        block_until(is_refused)
    metrics.has("s3_connections", 0)
    metrics.has("s3_requests_in_flight", 0)


def damage_shards(node, metrics):
    def damage(*offsets_mib):
        for path, offset in zip(node.root.glob("drive*/shards/*/*"), offsets_mib, strict=True):
            with path.open("r+b") as file:
                file.seek(offset * MIB)
                file.write(b"\xff" * 100)

    def finds_damage():
        """A GET can miss the damage, because it avoids a drive that is slow to answer."""
        assert len(ask(node, "GET", "/photos/large")) == 16 * MIB
        return metrics.value("shard_read_failures_total") > 0

    node.wait_for_shards("/photos/large")
    with metrics.expecting(rises("scrub_verified_bytes_total")):
        assert node.storectl("scrub", "start").returncode == 0
    with metrics.expecting(becomes("background_work_paused", 1)):
        assert node.storectl("heal", "pause").returncode == 0
    with metrics.expecting(
        rises("shard_read_failures_total"), rises("erasure_reconstructed_bytes_total")
    ):
        damage(1, 3, 5)
        block_until(finds_damage)
    with metrics.expecting(
        rises("s3_broken_responses_total", 1), rises("s3_incomplete_responses_total", 1)
    ):
        damage(7, 7, 7)
        with pytest.raises(http.client.IncompleteRead):
            ask(node, "GET", "/photos/large")


def notify(node, metrics):
    hook = {"target": "hook"}
    ask(node, "PUT", "/watched")
    with Receiver(lambda _: 503) as receiver:
        call_node(node.state, AddTarget("hook", TargetSettings(kind="webhook", url=receiver.url)))
        ask(node, "PUT", "/watched", rules_xml("hook:webhook"), "notification")
        with metrics.expecting(
            rises("notification_messages_total", result="failed", **hook),
            becomes("notification_pending_events", 2, **hook),
            rises("notification_oldest_pending_seconds", **hook),
        ):
            for key in "good", "bad":
                ask(node, "PUT", f"/watched/{key}")
        with metrics.expecting(
            rises("notification_messages_total", 1, result="delivered", **hook),
            rises("notification_delay_seconds", 1),
            becomes("notification_dead_letters", 1, **hook),
            becomes("notification_pending_events", 0, **hook),
        ):
            receiver.answer = lambda key: 200 if key == "good" else 400


def administer(node, metrics):
    with metrics.expecting(
        becomes("node_clock_trusted", 0),
        rises("admin_operations_total", 1, action="admin:InjectClockError", status="200"),
    ):
        faults.shift_clock(node.state, 10**10)
    with metrics.expecting(becomes("node_clock_trusted", 1)):
        faults.shift_clock(node.state, 0)


def authenticate(node, metrics):
    with metrics.expecting(
        rises("sign_ins_total", 1, method="key", result="succeeded"),
        rises("sign_ins_total", 1, method="password", result="refused"),
        rises("sign_ins_total", 1, method="provider", result="refused"),
        rises("sts_requests_total", 1, action="AssumeRoleWithWebIdentity", result="refused"),
    ):
        browser = signed_in(node)
        browser.post("/session", json={"user": "nobody", "password": "a guess"})
        browser.get("/oidc/invented/callback")
        form = {"Action": "AssumeRoleWithWebIdentity", "WebIdentityToken": "forged"}
        assert browser.post(node.endpoint, data=form).status_code == 400


def kill_gateways(node, metrics):
    """Counters keep what dead gateways had counted, and their successors add to it."""
    counters = "s3_requests_total", "s3_request_duration_seconds"
    with metrics.expecting(
        rises("gateway_restarts_total", 3), *(rises(name, 1) for name in counters)
    ):
        first, *others = gateways_of(node)
        with metrics.expecting(becomes("processes", 3)):
            os.kill(first, signal.SIGSTOP)
        for pid in first, *others:
            os.kill(pid, signal.SIGKILL)
        metrics.has("processes", 4)
        metrics.has("gateways", 3)
        ask(node, "HEAD", "/photos")


def upload_beside_a_hung_drive(node, metrics):
    ask(node, "PUT", "/late")
    drive = node.status()["drives"][0]["drive"]
    with metrics.expecting(rises("shards_left_out_total", 1)):
        faults.pretend(node.state, drive, "hang")
        ask(node, "PUT", "/late/key", bytes(MIB))
        faults.pretend(node.state, drive, "none")


def lose_the_quorum(node, metrics):
    with metrics.expecting(becomes("node_ready", 0), becomes("cluster_objects", None)):
        faults.kill_drive(node.drive(1))
        faults.kill_drive(node.drive(2))


def test_bugs_are_counted():
    publish, bugs = (
        connect_consumers(lambda _: None, [setup_metrics()]),
        METERS["internal_errors_total"],
    )
    (before,) = bugs.series.get((), [0])
    publish(TaskFailed(task="a task", error=ValueError()))
    publish(Failure(request_id="1", error=ValueError()))
    assert bugs.series[()] == [before + 2]


@pytest.mark.parametrize(
    ("form", "counted"),
    [
        (StartSession(access_key="AK", secret_key="secret"), {"key"}),
        (StartSession(user="key/alike", password="secret"), {"password"}),
        (
            StartSession(user="person", password="secret", is_ldap=True),
            set(),
        ),  # see AuthenticateLdapUser
    ],
)
async def test_a_sign_in_counts_by_its_form_and_not_by_the_name_of_its_user(form, counted):
    publish, meter = connect_consumers(lambda _: None, [setup_metrics()]), METERS["sign_ins_total"]
    before = copy.deepcopy(meter.series)
    with supervise_operation(form, AdminCaller("sign-in", "root"), publish):
        pass
    risen = {labels for labels, value in meter.series.items() if value != before.get(labels)}
    assert risen == {(method, "succeeded") for method in counted}
