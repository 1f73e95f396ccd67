"""The servers of a soak: a cluster with all features on, a second store as its remote, and a webhook."""

import contextlib
import os
import random
import time
from pathlib import Path

import attrs
import botocore.config
import botocore.session

from cli.chaos.clients import CHAOS_BUCKET
from cli.chaos.cluster import ChaosCluster
from cli.chaos.scenarios import SCENARIOS, Scenario
from cli.chaos.sharing import SharingClient
from cli.chaos.versions.client import VERSIONS_BUCKET
from cli.client import send_request
from cli.demo.local_cluster import LocalNode, start_cluster, stop_cluster
from cluster.admin.api.buckets import SetBucketDedup, SetBucketQuota
from cluster.admin.api.tiers import AddTier, TierLocation
from cluster.state.secrets import KeyPair
from ext.notifications.api import AddTarget, TargetSettings, target_arn
from tests.soak import accidents
from tests.soak.changes import change_code_and_back, rotate_secrets
from tests.soak.overload import overload
from tests.support.certificates import make_files
from tests.support.checkout import ROOT
from tests.support.e2e.cluster import free_port
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.grpc.client import new_token
from tests.support.load.clients import LOAD_BUCKET
from tests.support.metrics.scraping import fetch
from tests.support.notifications.receivers import Receiver
from tests.support.replication.sites import ON, add_remote, create_versioned, rule, set_rules

ENCRYPTED, TIERED, REPLICATED, EXPIRING = "encrypted", "tiered", "replicated", "expiring"
LIMITED, WEBSITE, LOGS = "limited", "website", "logs"
REPLICA, COLD = "replica", "cold"  # in the remote
TIER, WEBSITE_HOST, PAGE = "COLD", f"{WEBSITE}.sites.test", b"<h1>Still here</h1>"
QUOTA_BYTES = 10_000  # of LIMITED
DAY_SECONDS = 30  # of lifecycle rules
_EVENTS = ("s3:ObjectCreated:*", "s3:ObjectRemoved:*", "s3:LifecycleExpiration:*")
# Whatever a store keeps for some time is kept so briefly that memory and disk use level off within minutes.
_CONFIG = """
[s3]
tls_certificate = "{root}/cert.pem"
tls_key = "{root}/key.pem"
lifecycle_day_seconds = {day}
[memory]
row_cache_mib = 1
[drive]
read_grace_seconds = 30
[grpc]
listen = "{grpc}"
[audit]
file = "{directory}/audit.log"
file_mib = 0.25
files_kept = 2
[ext.website]
domains = ["sites.test"]
[ext.access_log]
interval_seconds = 15
[ext.tier]
grace_seconds = 30
transfer_seconds = 60
retry_seconds = 5
"""


def _free_address():
    return f"127.0.0.1:{free_port()}"


@attrs.define
class SoakNode(LocalNode):
    """A node with HTTPS and gRPC, which keeps the logs of all its starts.

    Scenarios derive further nodes from it with `attrs.evolve`. Each gets its own gRPC port and configuration file.
    """

    certificates: Path = attrs.field(kw_only=True)  # the directory
    grpc: str = attrs.field(init=False, factory=_free_address)
    drive_prefix: str = attrs.field(init=False, default="drive")  # of the directories
    _starts: int = attrs.field(init=False, default=0)

    @property
    def command(self):
        return super().command.replace("/drive{", f"/{self.drive_prefix}{{")

    def start(self, *arguments):
        if self._starts:
            self.log.rename(self.directory / f"log-{self._starts}.txt")
        self._starts += 1
        config = self.root / f"node{self.number}.toml"
        config.write_text(
            _CONFIG.format(
                root=self.certificates, directory=self.directory, grpc=self.grpc, day=DAY_SECONDS
            )
        )
        super().start("--config", str(config), *arguments)


class Stores:
    """All servers, under the new directory `root`. They run within `running`."""

    def __init__(self, root: Path, seed: int):
        make_files(root)
        (root / "key.pem").chmod(0o600)
        self.root, self.certificate = root, root / "cert.pem"
        # The clients of this process trust the certificate, and so do the nodes when they call the remote.
        os.environ["SSL_CERT_FILE"] = str(self.certificate)
        self.cluster = ChaosCluster(root, random.Random(seed))
        self.cluster.nodes = [
            SoakNode(
                root,
                node.number,
                s3=_free_address(),
                peers=_free_address(),
                settings=node.settings,
                admin=_free_address(),
                scheme="https",
                certificates=root,
            )
            for node in self.cluster.nodes
        ]
        self.state = self.cluster.nodes[0].state
        self.webhook = Receiver()
        address = _free_address()
        self.remote_url, self.remote_keys = (
            f"https://{address}",
            KeyPair(access_key="AKREMOTE", secret_key="a-secret-for-the-remote"),
        )
        settings = NO_RESERVE | {
            "STORECTL_S3_TLS_CERTIFICATE": str(self.certificate),
            "STORECTL_S3_TLS_KEY": str(root / "key.pem"),
            "STORECTL_S3_LIFECYCLE_DAY_SECONDS": str(DAY_SECONDS),
            "STORECTL_DRIVE_READ_GRACE_SECONDS": "30",
        }
        self.remote = NodeProcess(
            root / "remote",
            drives=1,
            is_backed_up=True,
            access_key=self.remote_keys.access_key,
            secret_key=self.remote_keys.secret_key,
            arguments=("--erasure=1+0", f"--listen={address}"),
            settings=settings,
            source=ROOT,
        )
        self.scenarios = {
            **SCENARIOS,
            "kill remote": Scenario("cluster", self._kill_remote),
            "webhook fails": Scenario("cluster", self._fail_webhook),
            "suspend node": Scenario("node", accidents.suspend_node),
            "kill all nodes": Scenario("cluster", accidents.kill_all_nodes),
            "boot without a disk": Scenario("drive", accidents.boot_without_disk),
            "misspell a path": Scenario("node", accidents.misspell_path),
            "hostile callers": Scenario("cluster", _call_first_node),
            "change the code": Scenario("cluster", change_code_and_back),
            "rotate secrets": Scenario("cluster", self._rotate_secrets),
            "overload": Scenario("node", self._overload),
        }
        self.failed_bytes = 0  # of the uploads in phases of overload

    @contextlib.contextmanager
    def running(self):
        """Starts the servers, and configures their buckets."""
        with self.webhook, contextlib.ExitStack() as stack:
            self.remote.drive(1).mkdir(parents=True)
            stack.callback(lambda: self.remote.process and self.remote.stop())
            self.remote.start()
            stack.callback(stop_cluster, self.cluster.nodes)
            start_cluster(self.cluster.nodes)
            self.cluster.record_baseline()
            self.s3 = self._connect(self.cluster.nodes[0].endpoint, self.cluster.keys())
            self.remote_s3 = self._connect(self.remote_url, self.remote_keys)
            self._create_buckets()
            self._connect_buckets()
            self._issue_token()
            yield

    def _connect(self, url, keys):
        return botocore.session.get_session().create_client(
            "s3",
            region_name="us-east-1",
            endpoint_url=url,
            verify=str(self.certificate),
            aws_access_key_id=keys.access_key,
            aws_secret_access_key=keys.secret_key,
            config=botocore.config.Config(s3={"addressing_style": "path"}),
        )

    def _create_buckets(self):
        s3 = self.s3
        for bucket in CHAOS_BUCKET, SharingClient.bucket, ENCRYPTED, TIERED, EXPIRING:
            s3.create_bucket(Bucket=bucket)
        for bucket in LIMITED, WEBSITE, LOGS, LOAD_BUCKET:
            s3.create_bucket(Bucket=bucket)
        s3.create_bucket(Bucket=VERSIONS_BUCKET, ObjectLockEnabledForBucket=True)
        create_versioned(REPLICATED, s3)
        create_versioned(REPLICA, self.remote_s3)
        self.remote_s3.create_bucket(Bucket=COLD)

        for bucket, algorithm in (ENCRYPTED, "aws:kms"), (TIERED, "AES256"), (REPLICATED, "AES256"):
            rules = [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": algorithm}}]
            s3.put_bucket_encryption(
                Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": rules}
            )
        send_request(self.state, SetBucketDedup(SharingClient.bucket, enabled=True))
        send_request(self.state, SetBucketQuota(LIMITED, bytes=QUOTA_BYTES))
        send_request(self.state, SetBucketQuota(CHAOS_BUCKET, bytes=1 << 30))
        for bucket in EXPIRING, LOGS:
            _set_lifecycle(s3, bucket, Expiration={"Days": 2})
        _set_lifecycle(s3, REPLICATED, NoncurrentVersionExpiration={"NoncurrentDays": 1})
        _set_lifecycle(self.remote_s3, REPLICA, NoncurrentVersionExpiration={"NoncurrentDays": 4})

        s3.put_object(Bucket=WEBSITE, Key="index.html", Body=PAGE)
        s3.put_bucket_policy(
            Bucket=WEBSITE,
            Policy='{"Statement": [{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", '
            f'"Resource": "arn:aws:s3:::{WEBSITE}/*"}}]}}',
        )
        s3.put_bucket_website(
            Bucket=WEBSITE, WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}}
        )

    def _connect_buckets(self):
        """Sets up everything that sends data elsewhere."""
        s3 = self.s3
        check = add_remote(self.cluster.nodes[0], "remote", self.remote_url, self.remote_keys)
        assert check.problem is None, check.problem
        set_rules(s3, REPLICATED, "remote", rule(REPLICA))
        send_request(self.state, AddTier(TIER, TierLocation(remote="remote", bucket=COLD)))
        _set_lifecycle(s3, TIERED, Transitions=[{"Days": 0, "StorageClass": TIER}])
        for bucket in CHAOS_BUCKET, WEBSITE:
            target = {"TargetBucket": LOGS, "TargetPrefix": f"{bucket}/"}
            s3.put_bucket_logging(Bucket=bucket, BucketLoggingStatus={"LoggingEnabled": target})

        webhook = TargetSettings(kind="webhook", url=self.webhook.url)
        for state in self.state, self.remote.state:
            send_request(state, AddTarget("soak", webhook))
        queue = {"QueueArn": target_arn("soak", "webhook"), "Events": _EVENTS}
        rules = {"NotificationConfiguration": {"QueueConfigurations": [queue]}}
        written = CHAOS_BUCKET, SharingClient.bucket, ENCRYPTED, TIERED, REPLICATED, EXPIRING
        for bucket in *written, VERSIONS_BUCKET:
            s3.put_bucket_notification_configuration(Bucket=bucket, **rules)
        self.remote_s3.put_bucket_notification_configuration(Bucket=REPLICA, **rules)

    def _issue_token(self):
        self.token = new_token(self.cluster.nodes[0], "s3:*", "admin:GetMetrics").token

    def _rotate_secrets(self, cluster, drive):
        def statuses(token):
            return {fetch(f"https://{node.admin}", "/metrics", token)[0] for node in cluster.nodes}

        former = self.token
        rotate_secrets(cluster, drive.node)
        self._issue_token()
        assert statuses(former) == {401}, "a token has outlived its master key"
        assert statuses(self.token) == {200}, "a token of the new master key is refused"

    def _overload(self, cluster, drive):
        self.failed_bytes += overload(cluster, drive)

    def _kill_remote(self, *_):
        self.remote.kill()
        time.sleep(accidents.OUTAGE_SECONDS)
        self.remote.start()
        # Nobody has witnessed the crash, so expiry would lag by up to an hour, which is 120 of these days.
        accepted = self.remote.storectl("node", "accept-clock")
        assert accepted.returncode == 0, accepted.stderr

    def _fail_webhook(self, *_):
        accept, self.webhook.answer = self.webhook.answer, lambda _: 503
        time.sleep(accidents.OUTAGE_SECONDS)
        self.webhook.answer = accept


def _call_first_node(cluster, _):
    """The first node is the one that is watched for leaks."""
    accidents.run_hostile_callers(cluster, cluster.nodes[0])


def _set_lifecycle(s3, bucket, **actions):
    rules = [{**ON, "Filter": {}, **actions}]
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})
