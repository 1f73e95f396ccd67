"""A node that knows that its clock has gone back grants nothing that had expired."""

import json
import time
from datetime import UTC, datetime

import httpx2
import pytest
from botocore.config import Config
from botocore.session import Session

from cluster.state.directory import CLOCK_JUMP_FILE
from cluster.state.mirror import write_mirrored
from tests.support.e2e.node import running_node
from tests.support.tier.processes import ask, run

pytestmark = pytest.mark.e2e
BACK_SECONDS = 3000
OBJECT = {"Bucket": "data", "Key": "key"}
LIFETIMES = pytest.mark.parametrize(
    ("seconds", "is_granted"), [(BACK_SECONDS // 2, False), (BACK_SECONDS * 2, True)]
)
VERSIONS = pytest.mark.parametrize("version", ["s3v4", "s3"])


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with running_node(tmp_path_factory.mktemp("node"), drives=1) as started:
        ask(started, "PUT", "/data")
        ask(started, "PUT", "/data/key", b"text")
        started.stop()
        stopped = {"wall_ms": int((time.time() + BACK_SECONDS) * 1000), "jumped_ms": 0}
        write_mirrored(started.state / CLOCK_JUMP_FILE, json.dumps(stopped).encode())
        started.start()
        assert "has jumped back" in " ".join(started.status()["warnings"])
        yield started


def connect(node, version):
    return Session().create_client(
        "s3",
        endpoint_url=node.endpoint,
        region_name="us-east-1",
        aws_access_key_id=node.access_key,
        aws_secret_access_key=node.secret_key,
        config=Config(signature_version=version),
    )


@VERSIONS
@LIFETIMES
def test_a_presigned_url_stays_expired(node, version, seconds, is_granted):
    url = connect(node, version).generate_presigned_url("get_object", OBJECT, seconds)
    assert httpx2.get(url).status_code == (200 if is_granted else 403)


@LIFETIMES
def test_an_upload_form_stays_expired(node, seconds, is_granted):
    form = connect(node, "s3v4").generate_presigned_post("data", "posted", ExpiresIn=seconds)
    answer = httpx2.post(form["url"], data=form["fields"], files={"file": b"text"})
    assert answer.status_code == (204 if is_granted else 403)


def test_the_refusal_and_the_status_say_why_a_fresh_url_has_expired(node):
    url = connect(node, "s3v4").generate_presigned_url("get_object", OBJECT, 60)
    assert "node accept-clock" in httpx2.get(url).text
    assert "Presigned URLs" in " ".join(node.status()["warnings"])


@pytest.mark.parametrize(
    ("effect", "operator", "seconds", "is_granted"),
    [
        ("Allow", "DateLessThan", BACK_SECONDS // 2, False),
        ("Allow", "DateLessThan", BACK_SECONDS * 2, True),
        ("Allow", "DateGreaterThan", BACK_SECONDS // 2, False),
        ("Allow", "DateGreaterThan", -60, True),
        ("Deny", "DateLessThan", BACK_SECONDS // 2, False),
        ("Deny", "DateLessThan", -60, True),
        ("Deny", "DateGreaterThan", BACK_SECONDS // 2, False),
        ("Deny", "DateGreaterThan", BACK_SECONDS * 2, True),
    ],
)
def test_a_policy_must_grant_at_every_possible_date(node, effect, operator, seconds, is_granted):
    date = datetime.fromtimestamp(int(time.time()) + seconds, UTC).isoformat()
    public = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::data/*",
    }
    dated = public | {"Effect": effect, "Condition": {operator: {"aws:CurrentTime": date}}}
    statements = [dated] if effect == "Allow" else [public, dated]
    policy = {"Version": "2012-10-17", "Statement": statements}
    ask(node, "PUT", "/data", json.dumps(policy).encode(), "policy")
    assert httpx2.get(f"{node.endpoint}/data/key").status_code == (200 if is_granted else 403)


def test_a_new_share_link_works(node):
    link = run(node, "share", "data", "key", "--expires=5m").split()[0]
    assert httpx2.get(link).content == b"text"
