"""AssumeRole and session tokens on a real node, with botocore and minio-py."""

import json

import httpx2
import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from cli.client import send_request
from cluster.admin.api import iam
from tests.support.e2e.callers import connect, with_token
from tests.support.e2e.real_clients import in_environment, run
from tests.support.identity.clients import ROLE, allowing, aws_client, client_of, code

pytestmark = pytest.mark.e2e
OPEN = allowing(["s3:GetObject", "s3:PutObject"], "arn:aws:s3:::data/open/*")
WITH_MINIO = """
import sys
from minio import Minio
from minio.credentials import AssumeRoleProvider
provider = AssumeRoleProvider(
    sts_endpoint=sys.argv[1], access_key=sys.argv[2], secret_key="minioadmin", policy=sys.argv[3]
)
client = Minio(endpoint=sys.argv[1].removeprefix("http://"), credentials=provider, secure=False, region="us-east-1")
print(client.get_object(bucket_name="data", object_name="open/1").read().decode())
"""


def new_user(node, name, policy="readwrite"):
    send_request(node.state, iam.AddUser(name, (policy,)))
    send_request(node.state, iam.CreateAccessKey(name, name, "minioadmin"))
    return aws_client("sts", node, name, "minioadmin")


@pytest.fixture(scope="module")
def sts(node):
    return new_user(node, "app")


@pytest.mark.parametrize("signature", ["s3v4", "s3"])
def test_a_session_works_in_headers_urls_and_forms_within_its_policy(node, sts, signature):
    s3 = client_of(sts.assume_role(**ROLE, Policy=OPEN), node, signature=signature)
    http = connect(node)
    s3.put_object(Bucket="data", Key="open/2", Body=b"x" * 100_000)
    assert s3.get_object(Bucket="data", Key="open/2")["Body"].read() == b"x" * 100_000
    assert code(s3.get_object, Bucket="data", Key="shut/1") == "AccessDenied"
    assert (
        code(s3.copy_object, Bucket="data", Key="open/3", CopySource="data/shut/1")
        == "AccessDenied"
    )
    assert code(s3.list_buckets) == "AccessDenied"
    for key, of_url, of_form in (("open/1", 200, 204), ("shut/1", 403, 403)):
        url = s3.generate_presigned_url("get_object", {"Bucket": "data", "Key": key})
        assert http.get(url).status_code == of_url
        form = s3.generate_presigned_post("data", key)
        answer = http.post(form["url"], data=form["fields"], files={"file": b"hello"})
        assert answer.status_code == of_form


def test_minio_py_assumes_a_role(node, sts):
    python = in_environment("minio", "python")
    assert run(python, "-c", WITH_MINIO, node.endpoint, "app", OPEN) == "hello\n"


def test_a_session_gains_nothing_and_ends_with_its_key(node):
    sts = new_user(node, "reader", "readonly")
    answer = sts.assume_role(**ROLE, Policy=allowing("*"), DurationSeconds=900)
    s3, given = client_of(answer, node), answer["Credentials"]
    assert code(s3.put_object, Bucket="data", Key="k") == "AccessDenied"
    again = client_of(answer, node, "sts")
    assert again.get_caller_identity()["Arn"] == "arn:aws:iam::root:user/reader"
    assert code(again.assume_role, **ROLE) == "AccessDenied"
    assert with_token(node, given["SessionToken"]).get("/caller").status_code == 401
    for token, expected in ((None, "InvalidAccessKeyId"), ("forged", "InvalidToken")):
        without = aws_client("s3", node, given["AccessKeyId"], given["SecretAccessKey"], token)
        assert code(without.get_object, Bucket="data", Key="open/1") == expected
    s3.get_object(Bucket="data", Key="open/1")
    send_request(node.state, iam.RotateAccessKey("reader"))
    assert code(s3.get_object, Bucket="data", Key="open/1") == "InvalidAccessKeyId"


def test_a_session_policy_binds_the_root_key_and_overrides_a_bucket_policy(node):
    root = aws_client("s3", node, node.access_key, node.secret_key)
    root.create_bucket(Bucket="public")
    root.put_bucket_policy(
        Bucket="public", Policy=allowing("s3:*", "arn:aws:s3:::public/*", Principal="*")
    )
    sts = aws_client("sts", node, node.access_key, node.secret_key)
    s3 = client_of(sts.assume_role(**ROLE, Policy=OPEN), node)
    s3.get_object(Bucket="data", Key="open/1")
    assert code(s3.get_object, Bucket="data", Key="shut/1") == "AccessDenied"
    assert code(s3.delete_bucket_policy, Bucket="public") == "AccessDenied"
    assert code(s3.put_object, Bucket="public", Key="k") == "AccessDenied"


def test_what_cannot_be_honored_is_refused_with_the_codes_of_sts(node, sts):
    costly = allowing("s3:*", "arn:aws:s3:::*" + "${aws:username}?*")
    for arguments, expected in [
        ({"Policy": "{}"}, "MalformedPolicyDocument"),
        ({"Policy": costly}, "MalformedPolicyDocument"),
        ({"Policy": json.dumps(json.loads(OPEN), indent=200)}, "PackedPolicyTooLarge"),
        ({"DurationSeconds": 10**6}, "ValidationError"),
        ({"PolicyArns": [{"arn": "arn:aws:iam::aws:policy/readonly"}]}, "InvalidParameterValue"),
    ]:
        assert code(sts.assume_role, **ROLE, **arguments) == expected
    assert code(sts.get_session_token) == "InvalidAction"
    for name, expected in (("app", "SignatureDoesNotMatch"), ("nobody", "InvalidClientTokenId")):
        assert code(aws_client("sts", node, name, "wrong").assume_role, **ROLE) == expected


def test_the_signature_must_cover_the_session_policy(node, sts):
    http, narrow = connect(node), str(httpx2.QueryParams(Action="AssumeRole", Policy=OPEN))
    for headers in ({}, {"X-Amz-Content-SHA256": "UNSIGNED-PAYLOAD"}):
        request = AWSRequest("POST", f"{node.endpoint}/", headers, narrow)
        SigV4Auth(Credentials("app", "minioadmin"), "sts", "us-east-1").add_auth(request)
        answer = http.post(request.url, headers=dict(request.headers), content="Action=AssumeRole")
        assert "SignatureDoesNotMatch" in answer.text
    for body in (b"Action=AssumeRole", b"\xff", b"Action=%ff", b"a=1&" * 100, b"x" * 40_000, b""):
        assert http.post(node.endpoint, content=body).status_code in {400, 403}
