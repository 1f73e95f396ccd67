"""The extension in real nodes, whose gateways serve the S3 port."""

import json
from contextlib import closing
from pathlib import Path

import httpx2
import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from cluster.base.errors import ConfigError
from ext.minio.environment import root_key_variables
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.e2e.real_clients import in_environment, run
from tests.support.migrate.stores import connect
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
ROOT = {"MINIO_ROOT_USER": "the-root", "MINIO_ROOT_PASSWORD": "the-root-password"}


@pytest.fixture
def node(tmp_path):
    settings = {**NO_RESERVE, **ROOT, "STORECTL_S3_REGION": "eu-west-1"}
    process = NodeProcess(tmp_path, 2, *ROOT.values(), settings=settings, gives_keys=False)
    for number in (1, 2):
        process.drive(number).mkdir()
    yield process
    if process.process is not None:
        process.kill()


@pytest.mark.long
def test_the_admin_client_of_minio_manages_a_node_through_its_gateways(node, tmp_path):
    audit = tmp_path / "audit.jsonl"
    node.arguments = ("--admin-listen", "127.0.0.1:0")
    node.settings |= {
        "STORECTL_NODE_EXTENSIONS": "minio",
        "STORECTL_NODE_WORKERS": "3",
        "STORECTL_AUDIT_FILE": str(audit),
    }
    node.start()
    for check in ("live", "ready", "cluster", "cluster/read"):
        block_until(
            lambda check=check: httpx2.get(f"{node.endpoint}/minio/health/{check}").is_success
        )
    assert httpx2.get(f"{node.endpoint}/minio/health/cluster?maintenance=true").status_code == 412
    assert httpx2.get(f"{node.endpoint}/minio/admin/v3/list-users").status_code == 403
    for bucket in ("data", "minio"):
        node.storectl("bucket", "create", bucket).check_returncode()
    with closing(connect(node)) as s3:  # as on MinIO, public ACLs are accepted and open nothing
        s3.create_bucket(Bucket="with-acl", ACL="public-read-write")
        for bucket in ("data", "with-acl"):
            s3.put_object(Bucket=bucket, Key="private", ACL="public-read")
            for method in ("GET", "PUT"):
                assert (
                    httpx2.request(method, f"{node.endpoint}/{bucket}/private").status_code == 403
                )
            s3.delete_object(Bucket=bucket, Key="private")
        s3.delete_bucket(Bucket="with-acl")

    session = str(Path(__file__).with_name("admin_session.py"))
    run(
        in_environment("minio", "python"),
        session,
        node.endpoint.removeprefix("http://"),
        *ROOT.values(),
    )

    signed_in = httpx2.post(
        f"{node.admin_url}/api/v1/session",
        json={"access_key": "app", "secret_key": "second-secret"},
        headers={"X-Storectl-Console": "1"},
    )
    assert signed_in.json()["user"] == "app"
    block_until(lambda: "admin:SetBucketQuota" in audit.read_text())
    block_until(lambda: "Minio:add-user" in audit.read_text())
    assert "-secret" not in audit.read_text() + node.log.read_text()

    with closing(connect(node)) as s3:
        s3.put_object(Bucket="minio", Key="admin/notes", Body=b"reachable")
        with pytest.raises(ClientError, match="not an object in a bucket named minio"):
            s3.get_object(Bucket="minio", Key="health/live")
        with pytest.raises(ClientError, match="501"):
            s3.put_object(Bucket="minio", Key="admin/v3/notes", Body=b"shadowed")
        node.storectl("group", "add", "admins").check_returncode()
        joining = json.dumps({"group": "admins", "members": ["app"]})
        with pytest.raises(ClientError, match="400"):
            s3.put_object(Bucket="minio", Key="admin/v3/update-group-members", Body=joining)
    node.stop()
    node.start()
    node.wait_logged("MinioBucketShadowed")


def test_without_the_extension_the_paths_and_variables_name_the_setting(node):
    node.start()
    node.wait_logged("MINIO_ROOT_USER and MINIO_ROOT_PASSWORD have no effect")
    keys = json.loads((node.state / "root-credentials.json").read_text())
    assert keys["access_key"] != "the-root"
    node.access_key = keys["access_key"]
    node.secret_key = keys["secret_key"]
    for path in ("health/live", "admin/v3/info"):
        answer = httpx2.get(f"{node.endpoint}/minio/{path}")
        assert answer.is_client_error
        assert "node.extensions" in answer.text
    with closing(connect(node)) as s3, pytest.raises(ClientError, match=": For `mc admin`"):
        s3.get_object(Bucket="minio", Key="admin/v3/info")


def test_a_trace_is_one_record_that_names_the_command_to_use(node):
    node.settings |= {"STORECTL_NODE_EXTENSIONS": "minio"}
    node.start()
    request = AWSRequest("GET", f"{node.endpoint}/minio/admin/v3/trace")
    assert httpx2.get(request.url).status_code == 403
    S3SigV4Auth(Credentials(*ROOT.values()), "s3", "").add_auth(request)
    answer = httpx2.get(request.url, headers=dict(request.headers))
    assert answer.status_code == 200  # `mc` would not print the body of an error
    assert "use `storectl trace`" in answer.json()["path"]


def test_a_misspelt_variable_is_named_with_the_right_one(node, monkeypatch):
    monkeypatch.setenv("STORECTL_NODE_EXTENSION", "a-private-value")
    node.settings |= {"STORECTL_NODE_EXTENSION": "a-private-value"}
    node.start()
    advice = "did you mean STORECTL_NODE_EXTENSIONS?"
    node.wait_logged(advice)
    checked = node.storectl("config", "check", target=("--config", "/dev/null")).stdout
    diagnosis = node.storectl("doctor").stdout
    for report in node.log.read_text(), checked, diagnosis:
        assert advice in " ".join(report.split())
        assert "a-private-value" not in report


def test_the_variables_may_name_files_and_must_be_usable(tmp_path):
    (file := tmp_path / "secret").write_text("from-a-file\n")
    given = {"MINIO_ROOT_USER": "ann", "MINIO_ROOT_PASSWORD_FILE": str(file)}
    ours = {"STORECTL_ROOT_ACCESS_KEY": "ann", "STORECTL_ROOT_SECRET_KEY_FILE": str(file)}
    assert root_key_variables(given) == ours
    assert root_key_variables(given | ours) == {}
    with pytest.raises(ConfigError, match="different key pairs"):
        root_key_variables(ROOT | ours)
    with pytest.raises(ConfigError, match=r"MINIO_ROOT_PASSWORD must .* well-known"):
        root_key_variables(dict.fromkeys(ROOT, "minioadmin"))
