"""Real clients, unmodified, each in an environment of its own, against a real node.

A missing client fails the run and names the package: it is never skipped.
"""

import json
import os
import urllib.error
import urllib.parse
import urllib.request

import pytest
from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.support.e2e.client import Client
from tests.support.e2e.node import NodeProcess, running_node
from tests.support.e2e.real_clients import HERE, in_environment, read, run
from tests.support.programs import require

pytestmark = pytest.mark.e2e


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with running_node(tmp_path_factory.mktemp("clients"), drives=3) as started:
        yield started


def session(name: str, node: NodeProcess, *more: str) -> None:
    run(
        in_environment(name, "python"),
        str(HERE / f"{name}_session.py"),
        node.endpoint,
        node.access_key,
        node.secret_key,
        *more,
    )


@pytest.mark.parametrize(
    ("checksums", "signature"),
    [
        ("when_supported", "s3v4"),
        pytest.param("when_required", "s3v4", marks=pytest.mark.long),
        pytest.param("when_supported", "s3", marks=pytest.mark.long),
    ],
)
def test_boto3(node, checksums, signature):
    session("boto3", node, checksums, signature)


@pytest.mark.long
def test_boto3_as_web_applications_use_it(node):
    assert node.storectl("encryption-key", "create", "shop").returncode == 0
    program = str(HERE / "boto3_web.py")
    run(in_environment("boto3", "python"), program, node.endpoint, node.access_key, node.secret_key)


def test_headers_in_a_presigned_url_are_honoured(node):
    """The SDK for JavaScript makes such URLs. Ignoring their headers would store an empty object instead of a copy."""
    credentials = Credentials(node.access_key, node.secret_key)

    def put(path, body=b"", **headers):
        query = urllib.parse.urlencode(
            {f"x-amz-{name.replace('_', '-')}": v for name, v in headers.items()}
        )
        request = AWSRequest(method="PUT", url=f"{node.endpoint}/by-url{path}?{query}")
        S3SigV4QueryAuth(credentials, "s3", "us-east-1", expires=60).add_auth(request)
        return urllib.request.Request(request.url, data=body, method="PUT")

    read(put(""))
    read(
        put(
            "/k", b"body", meta_by="link", checksum_crc32="AAAAAA==", sdk_checksum_algorithm="CRC32"
        )
    )
    read(put("/copy", copy_source="by-url/k"))
    client = Client(node.endpoint, node.access_key, node.secret_key)
    _, headers, body = client.ask("GET", "/by-url/copy")
    client.close()
    assert (body, headers["x-amz-meta-by"]) == (b"body", "link")
    with pytest.raises(urllib.error.HTTPError, match="400") as refused:
        read(put("/k", b"body", checksum_crc32="AAAAAQ=="))
    refused.value.close()


def test_minio_py(node):
    session("minio", node)


@pytest.mark.long
def test_s3fs(node):
    session("s3fs", node)


def test_aws_cli(node, tmp_path):
    keys = {
        "AWS_ACCESS_KEY_ID": node.access_key,
        "AWS_SECRET_ACCESS_KEY": node.secret_key,
        "AWS_DEFAULT_REGION": "eu-central-1",  # the store is in every region
        "AWS_CONFIG_FILE": str(tmp_path / "none"),
    }
    program = in_environment("awscli", "aws")

    def aws(*arguments):
        return run(program, "--endpoint-url", node.endpoint, *arguments, env=keys)

    tree = tmp_path / "tree"
    (tree / "sub").mkdir(parents=True)
    (tree / "small.txt").write_bytes(b"small")
    (tree / "sub" / "large.bin").write_bytes(os.urandom((8 << 20) + 3))
    aws("s3", "mb", "s3://by-awscli")
    aws("s3", "cp", str(tree), "s3://by-awscli/tree", "--recursive")
    listed = aws("s3", "ls", "s3://by-awscli", "--recursive")
    assert "tree/small.txt" in listed
    assert "tree/sub/large.bin" in listed
    aws("s3", "sync", "s3://by-awscli/tree", str(tmp_path / "back"))
    assert (tmp_path / "back" / "sub" / "large.bin").read_bytes() == (
        tree / "sub" / "large.bin"
    ).read_bytes()
    aws("s3", "mv", "s3://by-awscli/tree/small.txt", "s3://by-awscli/moved")
    location = json.loads(aws("s3api", "get-bucket-location", "--bucket", "by-awscli"))
    assert location == {"LocationConstraint": "eu-central-1"}
    assert read(aws("s3", "presign", "s3://by-awscli/moved").strip()) == b"small"
    aws("s3", "rb", "s3://by-awscli", "--force")


@pytest.mark.long
@pytest.mark.parametrize("version", [(), ("--signature-v2",)])
def test_s3cmd(node, tmp_path, version):
    host = urllib.parse.urlsplit(node.endpoint).netloc
    options = [
        f"--access_key={node.access_key}", f"--secret_key={node.secret_key}", f"--host={host}", f"--host-bucket={host}",
        "--no-ssl", "--region=us-east-1", f"--config={tmp_path / 'none'}", "--multipart-chunk-size-mb=5",
    ]  # fmt: skip
    (tmp_path / "none").touch()

    def s3cmd(*arguments):
        return run(in_environment("s3cmd", "s3cmd"), *options, *version, *arguments)

    body = tmp_path / "body"
    body.write_bytes(os.urandom((5 << 20) + 1))
    s3cmd("mb", "s3://by-s3cmd")
    s3cmd("put", str(body), "s3://by-s3cmd/dir/body with space")
    assert "dir/body with space" in s3cmd("ls", "-r", "s3://by-s3cmd")
    s3cmd("get", "s3://by-s3cmd/dir/body with space", str(tmp_path / "back"))
    assert (tmp_path / "back").read_bytes() == body.read_bytes()
    link = s3cmd("signurl", "s3://by-s3cmd/dir/body with space", "+60").strip()
    assert read(link) == body.read_bytes()
    s3cmd("cp", "s3://by-s3cmd/dir/body with space", "s3://by-s3cmd/copy")
    s3cmd("del", "-r", "--force", "s3://by-s3cmd")
    s3cmd("rb", "s3://by-s3cmd")


def test_rclone(node, tmp_path):
    remote = {
        "RCLONE_CONFIG": str(tmp_path / "rclone.conf"),
        "RCLONE_CONFIG_STORE_TYPE": "s3",
        "RCLONE_CONFIG_STORE_PROVIDER": "Other",
        "RCLONE_CONFIG_STORE_ACCESS_KEY_ID": node.access_key,
        "RCLONE_CONFIG_STORE_SECRET_ACCESS_KEY": node.secret_key,
        "RCLONE_CONFIG_STORE_ENDPOINT": node.endpoint,
        "RCLONE_CONFIG_STORE_REGION": "us-east-1",
        "RCLONE_CONFIG_STORE_CHUNK_SIZE": "5M",
        "RCLONE_CONFIG_STORE_UPLOAD_CUTOFF": "5M",
    }
    program = require("rclone")
    tree = tmp_path / "tree"
    (tree / "sub").mkdir(parents=True)
    (tree / "empty").write_bytes(b"")
    (tree / "sub" / "large.bin").write_bytes(os.urandom((5 << 20) + 3))
    run(program, "mkdir", "store:by-rclone", env=remote)
    run(program, "sync", str(tree), "store:by-rclone/tree", env=remote)
    run(program, "check", "--download", str(tree), "store:by-rclone/tree", env=remote)
    run(program, "copy", "store:by-rclone/tree/sub", "store:by-rclone/other", env=remote)
    assert "large.bin" in run(program, "lsf", "store:by-rclone/other", env=remote)
    run(program, "purge", "store:by-rclone", env=remote)


def test_curl(node, tmp_path):
    signed = ["--silent", "--show-error", "--fail-with-body", "--aws-sigv4", "aws:amz:us-east-1:s3",
              "--user", f"{node.access_key}:{node.secret_key}", "--header",
              "x-amz-content-sha256: UNSIGNED-PAYLOAD"]  # fmt: skip
    program = require("curl")
    body = tmp_path / "body"
    body.write_bytes(b"by curl")
    run(program, *signed, "--request", "PUT", f"{node.endpoint}/by-curl")
    run(
        program,
        *signed,
        "--upload-file",
        str(body),
        f"{node.endpoint}/by-curl/key",
    )
    assert run(program, *signed, f"{node.endpoint}/by-curl/key") == "by curl"
    assert "<Key>key</Key>" in run(program, *signed, f"{node.endpoint}/by-curl?list-type=2")
    run(program, *signed, "--request", "DELETE", f"{node.endpoint}/by-curl/key")
    run(program, *signed, "--request", "DELETE", f"{node.endpoint}/by-curl")
