"""Changes a store with several accounts at random, and reads back all that a backup must keep."""

import json
import random
import socket
import socketserver
import subprocess
import threading
from contextlib import closing, contextmanager, suppress
from types import SimpleNamespace
from urllib.parse import urlsplit

import attrs
import msgspec
from botocore.exceptions import ClientError

from cli.client import send_request
from cluster.admin.api import buckets, groups, iam, providers, roles
from cluster.admin.api.backup import GetStoreDescription, ListBucketOutlines
from cluster.admin.api.base import AdminError
from cluster.admin.api.snapshots import ListSnapshots
from s3.objects.imports import ACTS_AS
from tests.support.e2e.node import NodeProcess, running_node
from tests.support.migrate.stores import (
    LATER,
    connect,
    migrate,
    migration,
    put_parts,
    run_to_end,
    snapshot,
)
from tests.support.waiting import block_until

WHOLE = ("--whole-store", "--delete")
ACCOUNTS = ("root", "sales", "lab")
_USERS = ("ann", "bob", "cy")
_KEYS = ("a", "a/1", "b +%", "é")
_OBJECT_OPTIONS = (
    {"ServerSideEncryption": "AES256"},
    {"ServerSideEncryption": "aws:kms"},
    {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "vault"},
    {"ServerSideEncryption": "aws:kms", "BucketKeyEnabled": True},
    {"Tagging": "team=a"},
    {"Metadata": {"colour": "blue"}},
    {"ACL": "public-read"},
    {"GrantRead": "id=lab"},
    {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": LATER},
    {},
)
_CHANGES = (
    "copied_versions", "copied_markers", "updated_versions", "deleted_versions", "identity_changes", "setting_changes",
)  # fmt: skip


def new_store(directory, settings=None):
    return running_node(
        directory, drives=1, settings=settings or {}, is_backed_up=True, stays_quiet=True
    )


def copy_store(source, target, *more, status=0):
    return migrate(source, target, *WHOLE, *more, status=status)


def restoration(backup, store, *arguments):
    """Like `migration`, for `storectl restore` with the variables of the job."""
    command = migration(store, backup)
    command["args"][-3:] = "restore", backup.endpoint, store.endpoint
    command["args"] += arguments
    return command


def restore(backup, store, *arguments, status=0):
    """Returns the output of `storectl restore`, on one line."""
    done = run_to_end(restoration(backup, store, *arguments, "--yes"))
    assert done.returncode == status, done.stdout + done.stderr
    return " ".join((done.stdout + done.stderr).split())


def list_runs(backup, bucket):
    """Returns the name under which each run of a bucket is read, by its own name."""
    (listed,) = send_request(backup.state, ListSnapshots(bucket)).buckets
    return {run.name: run.readable_as for run in listed.snapshots if run.kind == "backup"}


def as_owner(node, account="sales"):
    """Returns a client with the root key, which acts as an account."""
    ids = send_request(node.state, GetStoreDescription()).owner_ids
    (owner_id,) = (known for known in ids if known.partition(":")[0] == account)
    s3 = connect(node)
    s3.meta.events.register(
        "before-sign", lambda request, **_: request.headers.add_header(ACTS_AS, owner_id)
    )
    return s3


def read_objects(s3, bucket):
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
    keys = [entry["Key"] for page in pages for entry in page.get("Contents", ())]
    return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}


def kill_when(source, target, has_progressed, *more):
    with subprocess.Popen(**migration(source, target, *WHOLE, "--parallel=1", *more)) as command:
        try:
            block_until(has_progressed)
        finally:
            command.kill()
    assert command.returncode < 0


def changes_of(report):
    return {name: report["counts"][name] for name in _CHANGES if report["counts"][name]}


def refusal(source, target, *arguments, **urls):
    done = run_to_end(migration(source, target, *arguments, **urls))
    assert done.returncode != 0
    return " ".join(done.stderr.split())


def subjects(report):
    groups = [group for group in report["findings"] if group["is_loss"]]
    return [one.get("subject") or one["bucket"] for group in groups for one in group["examples"]]


@contextmanager
def relay(node, change=bytes, change_requests=bytes):
    """Yields a URL that leads to a node, and all bytes that have passed. `change` alters the responses."""
    seen = bytearray()
    address = urlsplit(node.endpoint)

    def pump(source, sink, alter):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                seen.extend(data)
                sink.sendall(alter(data))
        with suppress(OSError):
            sink.shutdown(socket.SHUT_WR)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection((address.hostname, address.port)) as upstream:
                back = threading.Thread(target=pump, args=(upstream, self.request, change))
                back.start()
                pump(self.request, upstream, change_requests)
                back.join()

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}", seen
        finally:
            server.shutdown()


def reached_at(url, node):
    return SimpleNamespace(endpoint=url, access_key=node.access_key, secret_key=node.secret_key)


@contextmanager
def paused_copy(source, target, is_due, *more):
    """Yields a backup or a restore that waits before the first request which `is_due`, or None without one."""
    paused, released = threading.Event(), threading.Event()

    def hold(data):
        if not paused.is_set() and is_due(data):
            paused.set()
            released.wait()
        return data

    with relay(target, change_requests=hold) as (url, _):
        behind = reached_at(url, target)
        with subprocess.Popen(
            **migration(source, behind, *WHOLE, "--parallel=1", *more)
        ) as command:
            try:
                while command.poll() is None and not paused.wait(0.02):
                    pass
                yield command if paused.is_set() else None
            finally:
                released.set()
            command.communicate()


def signed_by(node, pair):
    """Returns what `connect` and `migrate` take, for another key pair than the root's."""
    return SimpleNamespace(
        endpoint=node.endpoint, access_key=pair.access_key, secret_key=pair.secret_key
    )


def add_application(node, user, account="root"):
    """Creates a user who may do everything in an account, and returns its key pair."""
    if account != "root":
        send_request(node.state, buckets.CreateAccount(account))
    send_request(node.state, iam.AddUser(user, ("readwrite",), account))
    return send_request(node.state, iam.CreateAccessKey(user))


def policy_text(**statement):
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]})


def outcome(node, pair, bucket):
    """Returns the error code with which a key pair is refused a listing, or "allowed"."""
    with closing(connect(signed_by(node, pair))) as s3:
        try:
            s3.list_objects_v2(Bucket=bucket)
        except ClientError as error:
            return error.response["Error"]["Code"]
    return "allowed"


@attrs.define
class History:
    """Random changes to a store. Many are refused, as for a user who does not exist at that time."""

    node: NodeProcess
    rng: random.Random
    pairs: list = attrs.field(factory=list)  # all that were ever issued
    clients: dict = attrs.field(factory=dict)  # by account

    def begin(self):
        send_request(self.node.state, iam.CreateEncryptionKey("vault"))
        for account in ACCOUNTS:
            self.pairs.append(add_application(self.node, f"app-{account}", account))
            s3 = self.clients[account] = connect(signed_by(self.node, self.pairs[-1]))
            s3.create_bucket(Bucket=f"of-{account}", ObjectLockEnabledForBucket=account == "lab")

    def close(self):
        for s3 in self.clients.values():
            s3.close()

    def advance(self, steps):
        for _ in range(steps):
            change = self.rng.choice(
                [self._change_identity, self._change_object] * 2 + [self._change_bucket]
            )
            with suppress(AdminError, ClientError):
                change()

    def _change_identity(self):
        pick = self.rng.choice
        user = pick(_USERS)
        account = pick(ACCOUNTS)
        key = pick([pair.access_key for pair in self.pairs[len(ACCOUNTS) :]] or ["none"])
        policy = pick(["readwrite", "custom"])
        document = policy_text(Action=pick(["s3:ListBucket", "s3:GetObject"]), Resource="*")
        trust = policy_text(
            Action="sts:AssumeRole", Principal={"AWS": f"arn:aws:iam::{account}:user/{user}"}
        )
        limit = pick([0, 1, 10**9])
        request = pick(
            [
                *[iam.AddUser(user, ("readwrite",), account), iam.CreateAccessKey(user)] * 5,
                iam.RemoveUser(user),
                iam.DisableUser(user),
                iam.EnableUser(user),
                iam.RemoveAccessKey(key),
                iam.DisableAccessKey(key),
                iam.EnableAccessKey(key),
                iam.RotateAccessKey(key),
                iam.SetPolicy("custom", document),
                iam.RemovePolicy("custom"),
                iam.AttachPolicy(user, policy),
                iam.DetachPolicy(user, policy),
                groups.AddGroup("staff", (policy,)),
                groups.AddGroupMember("staff", user),
                groups.DisableGroup("staff"),
                roles.AddRole(role="reader", trust_policy=trust, account=account),
                roles.RemoveRole("reader"),
                buckets.SetBucketQuota(f"of-{account}", objects=limit),
                buckets.SetAccountQuota(account, objects=limit),
                buckets.SetUserQuota(f"app-{account}", objects=limit),
                buckets.SetBucketDedup(f"of-{account}", bool(limit)),
            ]
        )
        result = send_request(self.node.state, request)
        if isinstance(result, iam.NewKeyPair):
            self.pairs.append(result)

    def _change_object(self):
        pick = self.rng.choice
        owner = pick(ACCOUNTS)
        s3 = self.clients[pick([owner, owner, owner, "lab"])]
        where = {"Bucket": f"of-{owner}", "Key": pick(_KEYS)}
        draw = self.rng.random()
        if draw < 0.15:
            s3.delete_object(**where)
        elif draw < 0.25:
            versions = s3.list_object_versions(Bucket=where["Bucket"], Prefix=where["Key"])
            for version in versions.get("Versions", [])[-1:]:
                s3.delete_object(**where, VersionId=version["VersionId"])
        elif draw < 0.35:
            s3.put_object_acl(**where, ACL=pick(["private", "public-read"]))
        elif draw < 0.4:
            s3.put_object_tagging(**where, Tagging={"TagSet": [{"Key": "n", "Value": str(draw)}]})
        elif draw < 0.45:
            put_parts(s3, *where.values(), [70_000], **pick(_OBJECT_OPTIONS))
        else:
            body = self.rng.randbytes(pick([9, 20_000]))
            s3.put_object(**where, Body=body, **pick(_OBJECT_OPTIONS))

    def _change_bucket(self):
        pick = self.rng.choice
        account = pick(ACCOUNTS)
        name = f"of-{account}"
        principal = {"AWS": f"arn:aws:iam::{pick(ACCOUNTS)}:user/{pick([*_USERS, 'app-lab'])}"}
        policy = policy_text(
            Action="s3:ListBucket", Principal=principal, Resource=f"arn:aws:s3:::{name}"
        )
        rules = [
            {
                "ID": days,
                "Status": pick(["Enabled", "Disabled"]),
                "Filter": {},
                "Expiration": {"Days": int(days)},
            }
            for days in ("30", "60")
        ]
        retention = {"Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 9}}}
        encryption = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
        operation, arguments = pick(
            [
                ("put_bucket_versioning", {"VersioningConfiguration": {"Status": "Enabled"}}),
                (
                    "put_bucket_versioning",
                    {"VersioningConfiguration": {"Status": pick(["Enabled", "Suspended"])}},
                ),
                ("put_bucket_policy", {"Policy": policy}),
                ("put_bucket_policy", {"Policy": policy}),
                ("put_bucket_acl", {"GrantWrite": "id=lab"}),
                ("put_bucket_acl", pick([{"GrantWrite": "id=lab"}, {"ACL": "private"}])),
                (
                    "put_bucket_lifecycle_configuration",
                    {"LifecycleConfiguration": {"Rules": rules}},
                ),
                ("put_bucket_encryption", {"ServerSideEncryptionConfiguration": encryption}),
                ("delete_bucket_encryption", {}),
                (
                    "put_bucket_tagging",
                    {"Tagging": {"TagSet": [{"Key": "a", "Value": pick(_USERS)}]}},
                ),
                (
                    "put_object_lock_configuration",
                    {
                        "ObjectLockConfiguration": {
                            "ObjectLockEnabled": "Enabled",
                            **pick([retention, {}]),
                        }
                    },
                ),
            ]
        )
        getattr(self.clients[account], operation)(Bucket=name, **arguments)


def read_store(node, pairs):
    """Returns identities, quotas, buckets and what each key pair may do, in a form that is equal for equal stores."""
    listings = (
        buckets.ListAccounts, buckets.ListAllBuckets, iam.ListUsers, iam.ListAccessKeys, iam.ListPolicies,
        groups.ListGroups, roles.ListRoles, providers.ListProviders,
    )  # fmt: skip
    state = {
        kind.__name__: msgspec.to_builtins(send_request(node.state, kind())) for kind in listings
    }
    for row in state["ListAllBuckets"]:
        del row["created_ms"]
    for row in [*state["ListAccounts"], *state["ListAllBuckets"], *state["ListUsers"]]:
        del row["bytes"]  # the parts of a copy may be laid out differently
    for outline in send_request(node.state, ListBucketOutlines()):
        state[outline.bucket] = _read_bucket(node, outline)
        state[f"access to {outline.bucket}"] = [
            outcome(node, pair, outline.bucket) for pair in pairs
        ]
    return state


def _read_bucket(node, outline):
    name = outline.bucket
    with closing(as_owner(node, outline.owner_id.partition(":")[0])) as s3:
        acls = [s3.get_bucket_acl(Bucket=name)]
        for page in s3.get_paginator("list_object_versions").paginate(Bucket=name):
            for version in page.get("Versions", ()):
                acls.append(
                    s3.get_object_acl(
                        Bucket=name, Key=version["Key"], VersionId=version["VersionId"]
                    )
                )
        return snapshot(s3, name) | {"acls": [(acl["Owner"], acl["Grants"]) for acl in acls]}
