"""Makes a small store with one of everything, and describes what clients see of a store.

Nothing in it expires. Large objects repeat a pattern, so that the drives compress well.
"""

import contextlib
import hashlib
import json
import random
from contextlib import closing
from pathlib import Path
from typing import Any
from uuid import UUID

import msgspec

from cli.client import call_node
from cluster.admin.api.buckets import SetBucketDedup, SetBucketQuota
from cluster.admin.api.remotes import AddRemote, RemoteSettings
from cluster.drives.disk_errors import DiskErrorKind, ErrorHistory
from cluster.layout.levels import FIFTH_LEVEL
from cluster.register.overflow import MOST_KEPT
from cluster.state.directory import MARKS_FILE
from cluster.state.durable_files import write_private
from ext.notifications.api import AddTarget, ListTargets, TargetSettings
from s3.objects.imports import IMPORTED_TIME, IMPORTED_VERSION
from tests.support.e2e.client import Client
from tests.support.e2e.cluster import ClusterOfProcesses, Place, free_port
from tests.support.e2e.commands import json_output
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.identity.clients import aws_client, policy_of, trusting
from tests.support.tier.processes import add_remote, other_store, run
from tests.support.waiting import block_until

ROOT_KEYS, USER_KEYS = ("AKSAMPLE", "the-secret-of-root"), ("AKANN", "the-secret-of-ann")
CONTENTS = "contents.json"  # the result of `describe_store` when the store was made
INDEXES = "indexes"  # the directory of external indexes
NOWHERE = "http://127.0.0.1:1"
LOGGED = (
    "logged"  # a bucket with an access log. It is not described, because that would change the log.
)
ACCESS_LOG = {"TargetBucket": "logs", "TargetPrefix": "logged/"}
_LISTED = ("account", "user", "group", "role", "policy", "encryption-key", "tier", "token", "oidc")
_SETTINGS = ("versioning", "policy", "cors", "tagging", "encryption", "lifecycle_configuration", "website",
             "notification_configuration", "replication", "logging", "acl")  # fmt: skip
# The time is taken from the listing, because the header Last-Modified is never later than the server's clock.
_HEADERS = ("content-", "cache-control", "etag", "x-amz-meta-", "x-amz-checksum-", "x-amz-object-lock-",
            "x-amz-server-side-", "x-amz-storage-class", "x-amz-version-id")  # fmt: skip


def sample_node(root: Path, *arguments: str) -> NodeProcess:
    """Returns the node of the drives in `root`, which is not started."""
    settings = NO_RESERVE | {"STORECTL_NODE_NAME": "sample", "STORECTL_S3_UPLOAD_DAYS": "0"}
    if (root / INDEXES).exists():
        settings["STORECTL_NODE_INDEX_DIRECTORIES"] = str(root / INDEXES)
    drives = len(list(root.glob("drive?")))
    return NodeProcess(root, drives, *ROOT_KEYS, arguments, settings, locations=())


def connect_s3(node: NodeProcess, keys: tuple[str, str] | None = None):
    """Returns a client that does not retry, for use in a `with` statement."""
    return contextlib.closing(aws_client("s3", node, *(keys or (node.access_key, node.secret_key))))


def point_at_itself(node: NodeProcess, *, knows_force: bool = True) -> None:
    """Makes the node the remote of its own tier. Its port differs at every start."""
    settings = RemoteSettings(url=node.endpoint, access_key=node.access_key)
    force = True if knows_force else msgspec.UNSET  # the releases before 2.1 have no such field
    call_node(node.state, AddRemote("itself", settings, node.secret_key, replace=True, force=force))


def point_webhook_at(node: NodeProcess, url: str) -> None:
    call_node(node.state, AddTarget("hook", TargetSettings(kind="webhook", url=url), replace=True))


def pattern(size: int) -> bytes:
    return (random.Random(size).randbytes(251) * (size // 251 + 1))[:size]


def make_sample_store(root: Path, source: Path | None) -> list[Path]:
    """Makes the store in an empty directory, stops it, and returns its directories and CONTENTS.

    `source` is the checkout whose node writes it, or None for this one.
    """
    drives = [root / f"drive{number}" for number in (1, 2, 3, 4)]
    for directory in *drives, root / INDEXES:
        directory.mkdir()
    peer_port = free_port()
    node = sample_node(
        root, "--erasure=3+1", f"--peer-listen=127.0.0.1:{peer_port}", "--bootstrap=1"
    )
    node.source = source
    node.start()
    try:
        _revoke_a_node(ClusterOfProcesses([node], [peer_port], lambda _: Place(source=source)))
        run(node, "drive", "move-index", str(drives[1]), "--force", "--yes")
        _add_access_log(node)
        _add_disk_errors(node)
        _add_identities(node)
        _add_providers(node)
        with connect_s3(node) as s3:
            _add_objects(node, s3)
            _add_versions(s3)
            _add_foreign_ids(node)
            if _offers_snapshots(node):
                _add_snapshots(node, s3)
            _change_store(node)
            for number in range(4):  # the rotation of the shards depends on the key
                s3.put_object(Bucket="plain", Key=f"rotated/{number}", Body=pattern(400_000))
            _add_services(node, s3)
        assert node.storectl("scrub", "window", "Sat,Sun 22:00-06:00").returncode == 0
        (root / CONTENTS).write_text(json.dumps(describe_store(node), indent=1))
    finally:
        node.stop()
    return [*drives, root / INDEXES, node.state, root / CONTENTS]


def _revoke_a_node(cluster: ClusterOfProcesses) -> None:
    (node,) = cluster.nodes
    guest = cluster.join(node.root / "guest", 1, cluster.token())
    try:
        cluster.wait_connected()
    finally:
        guest.kill()
    (number,) = (
        str(one["node"]) for one in json_output(node, "node", "list") if not one["is_asked"]
    )
    run(node, "node", "revoke", number, "--yes")
    block_until(lambda: node.storectl("node", "remove", number, "--yes").returncode == 0)


def _add_access_log(node: NodeProcess) -> None:
    """Its records are stored when the node stops."""
    with connect_s3(node) as s3:
        for bucket in LOGGED, ACCESS_LOG["TargetBucket"]:
            s3.create_bucket(Bucket=bucket)
        s3.put_bucket_logging(Bucket=LOGGED, BucketLoggingStatus={"LoggingEnabled": ACCESS_LOG})
        s3.put_object(Bucket=LOGGED, Key="key", Body=b"")


def _add_disk_errors(node: NodeProcess) -> None:
    """Records old errors for both disks of the drive that has an external index. This restarts the node."""
    (drive,) = (one["drive"] for one in node.status()["drives"] if one["index"])
    node.stop()
    errors = ErrorHistory()
    for kind in DiskErrorKind:
        errors = errors.add(kind, kind.value, "a sample", 1_700_000_000_000)
    marks = {"errors": {drive: errors}, "index_errors": {drive: errors}}
    write_private(node.state / MARKS_FILE, msgspec.json.encode(marks))
    node.start()


def _policy(action: str, resource: str, **more: Any) -> str:
    statement = {"Effect": "Allow", "Action": action, "Resource": f"arn:aws:s3:::{resource}"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement | more]})


def _add_identities(node: NodeProcess) -> None:
    policy, secret = node.root / "policy.json", node.root / "secret"
    policy.write_text(_policy("s3:GetObject", "plain/*"))
    secret.write_text(USER_KEYS[1])
    trust = node.root / "trust.json"
    trust.write_text(policy_of(trusting("root:user/ann")))
    for command in (
        f"policy set readers {policy}",
        "user add ann",
        "group add staff --policy readers",
        "group add-member staff ann",
        f"key create ann --access-key {USER_KEYS[0]} --secret-file {secret}",
        f"user password ann --password-file {secret}",
        "account create sales",
        "user add bob --account sales --policy readwrite",
        f"role add auditor {trust} --account sales",
        f"policy set own {policy} --inline role auditor",
        "encryption-key create shop",
        "token create monitoring --allow admin:GetMetrics --expires 36500d",
    ):
        run(node, *command.split())


def _add_providers(node: NodeProcess) -> None:
    """Adds an identity provider and a directory, neither of which can be reached."""
    for command in (
        f"oidc set sso --issuer {NOWHERE} --allow-http --audience store --grant readers:team=a",
        "ldap set --url ldap://127.0.0.1:1 --allow-plaintext --user-base dc=example",
    ):
        run(node, *command.split())


def _upload(s3, bucket: str, key: str, *sizes: int, complete: bool = True, **options: Any) -> None:
    named = {"Bucket": bucket, "Key": key}
    named["UploadId"] = s3.create_multipart_upload(**named, **options)["UploadId"]
    parts = [
        {"PartNumber": n, "ETag": s3.upload_part(**named, PartNumber=n, Body=pattern(size))["ETag"]}
        for n, size in enumerate(sizes, 1)
    ]
    if complete:
        s3.complete_multipart_upload(**named, MultipartUpload={"Parts": parts})


def _add_objects(node: NodeProcess, s3) -> None:
    for bucket in "plain", "shared":
        s3.create_bucket(Bucket=bucket)
    call_node(node.state, SetBucketQuota("plain", bytes=1 << 30))
    call_node(node.state, SetBucketDedup("shared", enabled=True))
    s3.put_bucket_policy(
        Bucket="plain", Policy=_policy("s3:GetObject", "plain/inline", Principal="*")
    )
    rule = {"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}
    s3.put_bucket_cors(Bucket="plain", CORSConfiguration={"CORSRules": [rule]})
    s3.put_bucket_tagging(Bucket="plain", Tagging={"TagSet": [{"Key": "team", "Value": "a"}]})
    s3.put_bucket_website(
        Bucket="plain", WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}}
    )
    kms = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "shop"}
    described = {"Metadata": {"colour": "red"}, "Tagging": "a=b", "CacheControl": "no-cache"}
    for key, size, options in (
        ("empty", 0, {}),
        ("inline", 100, described | {"ContentType": "text/plain"}),
        ("shards in the index", 10_000, {"ChecksumAlgorithm": "SHA256"}),
        ("shard files/ä", 300_000, {}),
        ("encrypted/inline", 101, {"ServerSideEncryption": "AES256"}),
        ("encrypted/sharded", 70_000, kms),
    ):
        s3.put_object(Bucket="plain", Key=key, Body=pattern(size), **options)
    _upload(s3, "plain", "multipart", 5 << 20, 1000)
    _upload(s3, "plain", "encrypted/multipart", 5000, ServerSideEncryption="AES256")
    _upload(s3, "plain", "unfinished", 20_000, complete=False)
    for key in "first", "second":
        s3.put_object(Bucket="shared", Key=key, Body=pattern(1_100_000))
    assert json_output(node, "object", "inspect", "shared", "second")["parts"][0]["shared"]


def _add_versions(s3) -> None:
    s3.create_bucket(Bucket="versions")
    s3.put_object(Bucket="versions", Key="many", Body=b"the null version")
    s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
    for size in range(1, 20):  # more than a record holds
        s3.put_object(Bucket="versions", Key="many", Body=pattern(size))
    s3.put_object(Bucket="versions", Key="deleted", Body=pattern(5000))
    s3.delete_object(Bucket="versions", Key="deleted")
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    retention = {
        "ObjectLockMode": "COMPLIANCE",
        "ObjectLockRetainUntilDate": "2120-01-01T00:00:00Z",
    }
    s3.put_object(Bucket="locked", Key="retained", Body=pattern(200), **retention)
    s3.put_object(Bucket="locked", Key="held", Body=pattern(201), ObjectLockLegalHoldStatus="ON")


def _add_foreign_ids(node: NodeProcess) -> None:
    with closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
        for size in range(1, 20):  # the spilled ones get aliases
            headers = {IMPORTED_TIME: "2024-01-01T00:00:00Z", IMPORTED_VERSION: str(UUID(int=size))}
            assert client.ask("PUT", "/versions/imported", pattern(size), headers=headers)[0] == 200


def _offers_snapshots(node: NodeProcess) -> bool:
    return node.status()["feature_level"] >= FIFTH_LEVEL


def _add_snapshots(node: NodeProcess, s3) -> None:
    """Adds a schedule, and snapshots that alone show some versions, former attributes and an overflow register."""
    s3.create_bucket(Bucket="kept")
    encrypted = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "shop"}
    s3.put_object(Bucket="kept", Key="encrypted", Body=pattern(70_000), **encrypted)
    s3.put_object(Bucket="kept", Key="retagged", Body=pattern(100), Tagging="a=old")
    _upload(s3, "kept", "multipart", 300_000)
    for number in range(MOST_KEPT + 2):
        s3.put_object(Bucket="kept", Key="overwritten", Body=pattern(1000 * (number + 1)))
        run(node, "snapshot", "create", "kept", f"number-{number}")
        if not number:
            for key in "encrypted", "multipart":
                s3.delete_object(Bucket="kept", Key=key)
            tags = {"TagSet": [{"Key": "a", "Value": "new"}]}
            s3.put_object_tagging(Bucket="kept", Key="retagged", Tagging=tags)
    s3.delete_object(Bucket="kept", Key="overwritten")
    run(node, "snapshot", "schedule", "kept", "--weekly=2")

    run(node, "snapshot", "create", "versions", "spilled")
    oldest = s3.list_object_versions(Bucket="versions", Prefix="many")["Versions"][-2]
    s3.delete_object(Bucket="versions", Key="many", VersionId=oldest["VersionId"])


def _change_store(node: NodeProcess) -> None:
    """Recodes the objects, which then spread over several partitions, and replaces the secrets."""
    run(node, "layout", "code", "2+1", "--yes")
    run(node, "layout", "apply", "--yes")

    def is_spread() -> bool:
        layout = json_output(node, "layout", "show")
        (only,) = layout["sets"]
        is_moving = layout["is_system_changing"] or only["moves"]
        return not is_moving and len({one["drive"] for one in only["positions"]}) == node.drives

    block_until(is_spread, 300)
    passphrase = node.root / "passphrase"
    write_private(passphrase, b"a passphrase for the sample")
    backup = f"--backup={node.root / 'backup'}", f"--passphrase-file={passphrase}"
    run(node, "cluster", "rotate", "master-key", "authority", "--yes", *backup)


def _add_services(node: NodeProcess, s3) -> None:
    """Adds a tiered object, a replicated one, and an event that waits for its target."""
    for bucket in "tiered", "tier", "events", "source", "replicas":
        s3.create_bucket(Bucket=bucket)
    with other_store("tier") as other:  # `tier add` refuses the store itself
        add_remote(node, "itself", other)
        run(node, "tier", "add", "COLD", "--remote=itself", "--bucket=tier")
    point_at_itself(node)
    s3.put_object(Bucket="tiered", Key="cold", Body=pattern(200_000))
    on, move = {"Status": "Enabled"}, {"Days": 0, "StorageClass": "COLD"}
    rules = [on | {"ID": "all", "Filter": {}, "Transitions": [move]}]
    s3.put_bucket_lifecycle_configuration(Bucket="tiered", LifecycleConfiguration={"Rules": rules})
    run(node, "tier", "run", "tiered")
    block_until(lambda: s3.head_object(Bucket="tiered", Key="cold").get("StorageClass") == "COLD")

    for bucket in "source", "replicas":
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration=on)
    rule = on | {"Filter": {}, "DeleteMarkerReplication": on, "Priority": 1}
    rule["Destination"] = {"Bucket": "arn:aws:s3:::replicas"}
    replication = {"Role": "arn:storectl:remote:::itself", "Rules": [rule]}
    s3.put_bucket_replication(Bucket="source", ReplicationConfiguration=replication)
    s3.put_object(Bucket="source", Key="key", Body=pattern(300))
    block_until(
        lambda: s3.head_object(Bucket="source", Key="key")["ReplicationStatus"] == "COMPLETED"
    )

    point_webhook_at(node, NOWHERE)
    queue = {"QueueArn": "arn:storectl:sqs::hook:webhook", "Events": ["s3:ObjectCreated:*"]}
    s3.put_bucket_notification_configuration(
        Bucket="events", NotificationConfiguration={"QueueConfigurations": [queue]}, SkipDestinationValidation=True
    )  # fmt: skip
    s3.put_object(Bucket="events", Key="pending", Body=b"")
    block_until(lambda: call_node(node.state, ListTargets())[0].pending == 1)


def describe_store(node: NodeProcess) -> dict[str, Any]:
    """Returns the identities, some drive state, and the settings and contents of all buckets as JSON values."""
    found = {f"{noun} list": json_output(node, noun, "list") for noun in _LISTED}
    if directory := json_output(node, "ldap", "show"):
        found["directory"] = directory["settings"]
    for tier in found["tier list"]:
        tier["scrub"] = {"lost": tier["scrub"]["lost"]}  # the rest changes with every scrub
    found["scrub window"] = json_output(node, "scrub", "window")["window"]
    found["external indexes"] = [
        [one["drive"], one["disk_errors"], one["index"]["disk_errors"]]
        for one in node.status()["drives"]
        if one["index"]
    ]
    with connect_s3(node) as s3:
        for bucket in (one["Name"] for one in s3.list_buckets()["Buckets"]):
            if bucket != LOGGED:
                found[bucket] = _describe_bucket(s3, bucket)
        if _offers_snapshots(node):
            found["snapshot list"] = _describe_snapshots(node, s3)
    return json.loads(json.dumps(found, default=str))


def _describe_snapshots(node: NodeProcess, s3) -> dict[str, Any]:
    """Leaves out the scheduled snapshots, which come and go with the date."""
    found = {}
    for bucket in json_output(node, "snapshot", "list")["buckets"]:
        snapshots = [
            one | _describe_objects(s3, one["readable_as"])
            for one in bucket["snapshots"]
            if one["kind"] == "manual"
        ]
        found[bucket["bucket"]] = {"schedule": bucket["schedule"], "snapshots": snapshots}
    return found


def _describe_bucket(s3, bucket: str) -> dict[str, Any]:
    found = {}
    for setting in _SETTINGS:
        with contextlib.suppress(s3.exceptions.ClientError):  # the bucket does not have it
            found[setting] = getattr(s3, f"get_bucket_{setting}")(Bucket=bucket)
            del found[setting]["ResponseMetadata"]
    found["uploads"] = s3.list_multipart_uploads(Bucket=bucket).get("Uploads", [])
    return found | _describe_objects(s3, bucket)


def _describe_objects(s3, bucket: str) -> dict[str, Any]:
    listing = s3.list_object_versions(Bucket=bucket)
    found = {"markers": listing.get("DeleteMarkers", []), "versions": listing.get("Versions", [])}
    for version in found["versions"]:
        named = {"Bucket": bucket, "Key": version["Key"], "VersionId": version["VersionId"]}
        answer = s3.get_object(**named, ChecksumMode="ENABLED")
        headers = answer["ResponseMetadata"]["HTTPHeaders"].items()
        version["headers"] = {name: value for name, value in headers if name.startswith(_HEADERS)}
        version["sha256"] = hashlib.sha256(answer["Body"].read()).hexdigest()
        version["tags"] = s3.get_object_tagging(**named)["TagSet"]
    return found
