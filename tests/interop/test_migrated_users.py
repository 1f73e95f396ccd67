"""Compares what users with generated policies may do in a real MinIO, and in the store that was migrated from it."""

import io
import json
import random
import re
import zipfile
from contextlib import closing
from fnmatch import fnmatchcase
from typing import NamedTuple

import pytest

from tests.interop.minio_admin import admin
from tests.support.e2e.client import Client
from tests.support.e2e.node import running_node
from tests.support.migrate.stores import connect, migration, run_to_end
from tests.support.minio.server import running_minio

pytestmark = pytest.mark.interop
POLICIES, GROUPS, SERVICE_ACCOUNTS = 30, 5, 5
ARN = "arn:aws:s3:::"
ACTIONS = (
    "s3:*", "s3:*", "s3:Get*", "s3:Put*", "s3:Delete*", "s3:List*", "s3:GetObject*", "s3:*Tagging", "s3:GetObject",
    "s3:GetObjectVersion", "s3:GetObjectAttributes", "s3:PutObject", "s3:DeleteObject", "s3:DeleteObjectVersion",
    "s3:GetObjectTagging", "s3:GetObjectVersionTagging", "s3:PutObjectTagging", "s3:PutObjectVersionTagging",
    "s3:DeleteObjectTagging", "s3:ListBucket", "s3:ListBucketVersions", "s3:GetBucketPolicy", "s3:PutBucketPolicy",
)  # fmt: skip
RESOURCES = (
    ["*"], ["data/*"], ["data", "data/*"], ["data", "data/*"], ["da*"], ["*ta/*"], ["data/secret*"],
    ["data", "data/secret*"], ["data", "data/${aws:username}/*"],
)  # fmt: skip
CONDITIONS = (
    {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}},
    {"NotIpAddress": {"aws:SourceIp": "127.0.0.0/8"}},
    {"StringLike": {"aws:username": "user1*"}},
    {"StringNotLike": {"aws:userid": "user2*"}},
    {"Bool": {"aws:SecureTransport": "false"}},
    {"StringLike": {"s3:prefix": "secret*"}},
    {"StringNotEquals": {"s3:prefix": ""}},
)
TAGS = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
BLOCK = b"<PublicAccessBlockConfiguration><IgnorePublicAcls>true</IgnorePublicAcls></PublicAccessBlockConfiguration>"


class Request(NamedTuple):
    """In `query`, V stands for the id of a version. Only a finding that has `named` can explain a difference."""

    method: str
    query: str = ""
    named: str = ""
    header: tuple[str, str] | None = None
    body: bytes = b""


OF_BUCKET = (
    Request("HEAD"), Request("GET", "list-type=2"), Request("GET", "list-type=2&prefix=secret"),
    Request("GET", "versions", "s3:ListBucketVersions"), Request("GET", "uploads"), Request("GET", "location"),
    Request("GET", "policy"), Request("DELETE", "policy"), Request("GET", "versioning"),
    Request("PUT", "tagging", body=TAGS), Request("GET", "acl", "s3:GetBucketAcl"),
    Request("PUT", "acl", "s3:PutBucketAcl", ("x-amz-acl", "private")),
    Request("PUT", "publicAccessBlock", "s3:PutBucketPublicAccessBlock", body=BLOCK),
    Request("DELETE", "ownershipControls", "s3:PutBucketOwnershipControls"),
)  # fmt: skip
# What MinIO checks for the requests, other than listings, that a pattern such as *ta/* allows only there.
BUCKET_ACTIONS = {
    ("GET", "policy"): "s3:GetBucketPolicy", ("DELETE", "policy"): "s3:DeleteBucketPolicy",
    ("GET", "acl"): "s3:GetBucketPolicy", ("PUT", "acl"): "s3:PutBucketPolicy",
    ("GET", "versioning"): "s3:GetBucketVersioning", ("PUT", "tagging"): "s3:PutBucketTagging",
}  # fmt: skip
OF_OBJECT = (
    Request("GET"), Request("GET", "V"), Request("GET", "tagging"),
    Request("GET", "attributes", header=("x-amz-object-attributes", "ETag")),
    Request("GET", "tagging&V", "s3:GetObjectVersionTagging"), Request("PUT", "tagging", body=TAGS),
    Request("PUT", "tagging&V", "s3:PutObjectVersionTagging", body=TAGS), Request("DELETE", "tagging"),
    Request("DELETE", "tagging&V", "s3:DeleteObjectVersionTagging"), Request("GET", "acl", "s3:GetObjectAcl"),
    Request("PUT", "acl", "s3:PutObjectAcl", ("x-amz-acl", "private")),
    Request("PUT", "", "If-Match", ("if-match", '"d41d8cd98f00b204e9800998ecf8427e"')), Request("PUT"),
    Request("PUT", "", "an upload with an ACL", ("x-amz-acl", "public-read")),
    Request("PUT", "", "an upload with tags", ("x-amz-tagging", "a=b")),
    Request("PUT", header=("x-amz-copy-source", "/data/secret")), Request("POST", "uploads"), Request("DELETE"),
    Request("DELETE", "V", "s3:DeleteObjectVersion"),
)  # fmt: skip


def random_policy(rng):
    """Returns a policy without NotAction, with which MinIO fails to export its identities."""

    def statement(effect):
        return {
            "Effect": effect,
            "Action": rng.sample(ACTIONS, rng.randint(1, 3)),
            rng.choice(["Resource"] * 7 + ["NotResource"]): [
                ARN + one for one in rng.choice(RESOURCES)
            ],
        } | ({"Condition": rng.choice(CONDITIONS)} if rng.random() < 0.3 else {})

    effects = ["Allow", *rng.choices(["Allow", "Deny"], k=rng.randint(0, 2))]
    return {"Version": "2012-10-17", "Statement": list(map(statement, effects))}


def add_policies(minio, rng):
    """Tries policies until MinIO has accepted enough."""
    policies = {}
    while len(policies) < POLICIES:
        name, policy = f"policy{len(policies)}", random_policy(rng)
        text = json.dumps(policy).encode()
        if admin(minio, "PUT", "add-canned-policy", f"name={name}", text) is not None:
            policies[name] = policy
    return policies


def add_identities(minio, rng, policies):
    """Adds users, groups and service accounts. Returns for each access key what the findings about it can name."""
    names = ["readwrite", "writeonly", *policies]
    held = {f"user{n}": {name, *rng.sample(names, n % 2)} for n, name in enumerate(names)}
    groups = {f"group{n}": (rng.sample(list(held), 3), rng.choice(names)) for n in range(GROUPS)}
    keys = {f"key-of-{user}": user for user in rng.sample(list(held), SERVICE_ACCOUNTS)}
    policies |= {key: rng.choice(list(policies.values())) for key in keys}
    files = {
        "users": {user: {"secretKey": f"{user}-secret", "status": "enabled"} for user in held},
        "groups": {group: {"members": members} for group, (members, _) in groups.items()},
        "user_mappings": {user: {"policy": ",".join(own)} for user, own in held.items()},
        "group_mappings": {group: {"policy": name} for group, (_, name) in groups.items()},
        "svcaccts": {
            key: {"parent": user, "secretKey": f"{key}-secret", "sessionPolicy": policies[key], "accessKey": key}
            for key, user in keys.items()
        },
    }  # fmt: skip
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as writer:
        for name, content in files.items():
            writer.writestr(f"iam-assets/{name}.json", json.dumps(content))
    assert admin(minio, "PUT", "import-iam", body=archive.getvalue()) is not None
    assert admin(minio, "PUT", "set-group-status", "group=group0&status=disabled") is not None
    for members, name in groups.values():
        for user in members:
            held[user].add(name)
    subjects = {user: {f"user {user}", *(f"policy {one}" for one in held[user])} for user in held}
    return subjects | {key: {*subjects[user], f"key {key}"} for key, user in keys.items()}


def allowed_to(server, root, access_key):
    def is_allowed(path, request, version=""):
        query = "&".join(
            f"versionId={version}" if one == "V" else one for one in request.query.split("&")
        )
        headers = dict([request.header] if request.header else ())
        # MinIO closes the connection after some refusals without announcing it.
        with closing(Client(server.endpoint, access_key, f"{access_key}-secret")) as client:
            status = client.ask(request.method, path, request.body, query, headers)[0]
        return status < 300 or status == 404

    allowed = {("", one) for one in OF_BUCKET if is_allowed("/data", one)}
    for key in ("open", "secret-plan", f"{access_key.removeprefix('key-of-')}/own"):
        version = root.put_object(Bucket="data", Key=key)["VersionId"]
        allowed |= {(key, one) for one in OF_OBJECT if is_allowed(f"/data/{key}", one, version)}
    return allowed


def is_explained(key, request, findings, policies, *, is_gained):
    """A finding must name the request and the direction of the change, or the pattern that allowed it on MinIO."""
    direction = "allow more" if is_gained else "allow less"
    findings = [one for one in findings if direction in one["reason"]]
    if request.named and any(re.search(rf"{request.named}\b", f["reason"]) for f in findings):
        return True
    action = None if key or is_gained else BUCKET_ACTIONS.get(request[:2])
    return action is not None and any(
        f"{resource.removeprefix(ARN)} also covered requests for the buckets" in finding["reason"]
        and any(fnmatchcase(action, pattern) for pattern in statement["Action"])
        for finding in findings
        for statement in policies.get(finding["subject"].split()[1], {}).get("Statement", ())
        for resource in statement.get("Resource") or statement["NotResource"]
    )


@pytest.mark.parametrize("seed", [1, 2])
def test_the_report_names_every_difference_in_what_a_user_may_do(tmp_path, seed):
    report, unexplained = tmp_path / "findings.jsonl", []
    with (
        running_minio(tmp_path / "minio") as minio,
        running_node(tmp_path / "node", drives=1) as node,
        closing(connect(minio)) as old,
        closing(connect(node)) as new,
    ):
        old.create_bucket(Bucket="data")
        old.put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": "Enabled"})
        old.put_object(Bucket="data", Key="secret")
        rng = random.Random(seed)
        policies = add_policies(minio, rng)
        subjects = add_identities(minio, rng, policies)
        (tmp_path / "iam.zip").write_bytes(admin(minio, "GET", "export-iam"))
        export = "--iam-export", tmp_path / "iam.zip", "--state", node.state
        run_to_end(migration(minio, node, *export, "--report", report))
        findings = [json.loads(line) for line in report.read_text().splitlines()]
        assert {"acl of every bucket", "policy of every bucket"} < {f["subject"] for f in findings}
        assert not [one for one in findings if one["is_loss"]]
        kept = set()
        for key, names in subjects.items():
            own = [one for one in findings if one["subject"] in names]
            before, after = allowed_to(minio, old, key), allowed_to(node, new, key)
            kept |= {request for _, request in before & after}
            if wrong := [
                ("gained" if one in after else "lost", one[0], *one[1][:2], one[1].header)
                for one in before ^ after
                if not is_explained(*one, own, policies, is_gained=one in after)
            ]:
                held = [policies.get(name.split()[1]) for name in names]
                unexplained.append(f"{key}: {wrong}\n{list(filter(None, held))}")
    assert not unexplained, "\n\n".join(unexplained)
    assert kept >= {one for one in (*OF_BUCKET, *OF_OBJECT) if not one.named}
