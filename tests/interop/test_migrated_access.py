"""Compares who may do what in a real MinIO and in the buckets that were migrated from it."""

import json
import random
from contextlib import closing

import httpx2
import pytest
from botocore.exceptions import ClientError

from tests.support.e2e.node import running_node
from tests.support.migrate.stores import connect, migrate, migration, run_to_end
from tests.support.minio.server import running_minio

pytestmark = pytest.mark.interop
ACTIONS = (
    "s3:*", "s3:Get*", "s3:Delete*", "s3:GetObject", "s3:GetObjectVersion", "s3:PutObject", "s3:DeleteObject",
    "s3:DeleteObjectVersion", "s3:GetObjectTagging", "s3:GetObjectVersionTagging", "s3:ListBucket",
    "s3:ListBucketVersions",
)  # fmt: skip
CONDITIONS = (
    {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}},
    {"StringEquals": {"aws:username": "ann"}},
    {"StringNotEquals": {"aws:principaltype": "Anonymous"}},
    {"StringEquals": {"s3:authType": "Anonymous"}},
)
KEYS = ("open", "secret")


@pytest.fixture
def servers(tmp_path):
    with (
        running_minio(tmp_path / "minio") as minio,
        running_node(tmp_path / "node", drives=1) as node,
    ):
        yield minio, node


def random_statement(rng, bucket, effect):
    resources = rng.choice([["/*"], ["/secret*"], ["", "/*"], ["", "/secret*"]])
    return {
        "Effect": effect,
        "Principal": "*",
        rng.choice(["Action"] * 5 + ["NotAction"]): rng.sample(ACTIONS, rng.randint(1, 2)),
        "Resource": [f"arn:aws:s3:::{bucket}{suffix}" for suffix in resources],
    } | ({"Condition": rng.choice(CONDITIONS)} if rng.random() < 0.2 else {})


def put_random_policy(s3, rng, bucket):
    """Tries policies until MinIO accepts one."""
    for _ in range(100):
        effects = ["Allow", *rng.choices(["Allow", "Deny"], k=rng.randint(0, 2))]
        statements = [random_statement(rng, bucket, effect) for effect in effects]
        policy = json.dumps({"Version": "2012-10-17", "Statement": statements})
        try:
            s3.put_bucket_policy(Bucket=bucket, Policy=policy)
        except ClientError:
            continue
        return policy
    raise AssertionError("MinIO has refused all policies")


def allowed_to_strangers(http, server, s3, bucket):
    requests = [("GET", ""), ("GET", "?versions")]
    ids = {v["Key"]: v["VersionId"] for v in s3.list_object_versions(Bucket=bucket)["Versions"]}
    for key in KEYS:
        requests += [("GET", f"/{key}{query}") for query in ("", "?tagging", "?V", "?tagging&V")]
        requests += [("PUT", f"/{key}"), ("DELETE", f"/{key}"), ("DELETE", f"/{key}?V")]

    def is_allowed(method, target):
        version = ids.get(target.partition("?")[0].lstrip("/"))
        url = f"{server.endpoint}/{bucket}{target.replace('V', f'versionId={version}')}"
        # MinIO closes the connection after some refusals without announcing it.
        return http.request(method, url, headers={"Connection": "close"}).is_success

    return {request for request in requests if is_allowed(*request)}


def test_generated_policies_give_no_new_anonymous_access_and_lost_access_is_reported(
    servers, tmp_path
):
    minio, node = servers
    rng, policies, report = random.Random(1), {}, tmp_path / "findings.jsonl"
    with closing(connect(minio)) as old, closing(connect(node)) as new, httpx2.Client() as http:
        for bucket in (f"bucket-{number}" for number in range(40)):
            old.create_bucket(Bucket=bucket)
            old.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
            for key in KEYS:
                old.put_object(Bucket=bucket, Key=key, Body=b"x")
            policies[bucket] = put_random_policy(old, rng, bucket)
        run_to_end(migration(minio, node, "--report", report))
        findings = [json.loads(line) for line in report.read_text().splitlines()]
        narrowed = {
            one["bucket"] for one in findings if one["is_loss"] or "versions here" in one["reason"]
        }
        for bucket, policy in policies.items():
            before = allowed_to_strangers(http, minio, old, bucket)
            after = allowed_to_strangers(http, node, new, bucket)
            assert after <= before, (after - before, policy)
            assert after == before or bucket in narrowed, (before - after, policy)


def test_a_public_acl_opens_nothing_in_a_migrated_bucket(servers):
    with closing(connect(servers[0])) as old:
        old.create_bucket(Bucket="private")
    migrate(*servers)
    for server in servers:
        with closing(connect(server)) as s3:
            s3.put_object(Bucket="private", Key="key", Body=b"x", ACL="public-read")
        assert httpx2.get(f"{server.endpoint}/private/key").status_code == 403
