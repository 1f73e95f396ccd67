"""A usual deployment moves from a real MinIO by the commands of the guide, with unchanged job and applications."""

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path
from types import SimpleNamespace

import httpx2
import pytest
from botocore.exceptions import ClientError

from tests.interop.installed import PROGRAMS
from tests.support.checkout import ROOT
from tests.support.e2e.cluster import free_port
from tests.support.e2e.node import NO_RESERVE
from tests.support.e2e.real_clients import CLEAN_ENVIRONMENT
from tests.support.migrate.stores import LATER, connect, snapshot
from tests.support.minio.server import running_minio
from tests.support.waiting import block_until

pytestmark = pytest.mark.interop
JOB = Path(__file__).with_name("init-job.sh").read_text()
KEYS = ("app", "ann", "former", "backup", "tool", "paused")
# With `--json`, these must print the same on both sides, or fail on both. They change the stores alike.
COMMANDS = """
admin user ls store
admin user info store ann
admin user info store nobody
admin user add store backup another-secret
admin user add store new short
admin group ls store
admin group info store editors
admin group add store editors nobody
admin group rm store editors
admin policy attach store missing --user app
admin policy entities store --policy editor
admin policy entities store --user ann
admin policy rm store app
admin user svcacct ls store app
admin user svcacct add store app --access-key backup --secret-key backup-secret
admin user svcacct edit store backup --secret-key changed-secret
admin user svcacct rm store backup
admin user svcacct rm store backup
admin accesskey rm store paused
admin policy detach store app --user app
admin policy rm store app
admin group rm store editors ann
admin group rm store editors
admin user rm store ann
admin user info store ann
quota info store/data
quota clear store/data
""".strip().splitlines()


class Deployment:
    """A real MinIO, and the shell of an operator who follows the guide."""

    def __init__(self, root, minio):
        self.root, self.old = root, minio
        self.new = SimpleNamespace(
            endpoint=f"http://127.0.0.1:{free_port()}",
            access_key=minio.access_key,
            secret_key=minio.secret_key,
        )
        self.environment = (
            CLEAN_ENVIRONMENT
            | NO_RESERVE
            | {
                "PATH": os.pathsep.join(
                    [str(Path(sys.executable).parent), os.environ["PATH"], str(PROGRAMS / "bin")]
                ),
                "MC_CONFIG_DIR": str(root / "mc"),
                "MINIO_ROOT_USER": minio.access_key,
                "MINIO_ROOT_PASSWORD": minio.secret_key,
                "STORECTL_NODE_WORKERS": "2",
            }
        )
        guide = (ROOT / "docs/how-to/migrate-from-minio.md").read_text()
        for written, real in {
            "http://old.example.com:9000": minio.endpoint,
            "http://new.example.com:9000": self.new.endpoint,
            "0.0.0.0:9000": self.new.endpoint.removeprefix("http://"),
            "/var/lib/storectl": f"{root}/state",
            "/mnt": str(root),
        }.items():
            guide = guide.replace(written, real)
        self.start, *self.steps = re.findall(r"```sh\n(.*?)```", guide, re.DOTALL)

    def shell(self, script, server=None, *, check=True):
        done = subprocess.run(
            ["bash", "-ec", script],
            env=self.environment | {"S3_URL": (server or self.old).endpoint},
            cwd=self.root,
            capture_output=True,
            text=True,
            timeout=600,
            check=False,
        )
        assert done.returncode == 0 or not check, done.stdout + done.stderr
        return done

    @contextmanager
    def running_storectl(self):
        for number in range(1, 7):
            (self.root / f"drive{number}").mkdir()
        with subprocess.Popen(
            ["bash", "-ec", self.start], env=self.environment, start_new_session=True
        ) as node:
            try:
                block_until(
                    lambda: node.poll() is not None or (self.root / "state/endpoint.json").exists()
                )
                yield
            finally:
                os.killpg(node.pid, signal.SIGKILL)


@pytest.fixture
def deployment(tmp_path):
    with running_minio(tmp_path / "minio") as minio:
        moving = Deployment(tmp_path, minio)
        moving.shell(JOB)
        with moving.running_storectl():
            yield moving


def connect_as(server, key):
    return closing(
        connect(
            SimpleNamespace(endpoint=server.endpoint, access_key=key, secret_key=f"{key}-secret")
        )
    )


def permissions(server):
    """Returns which requests each key may make."""
    found = set()
    for key in KEYS:
        with closing(connect(server)) as root, connect_as(server, key) as s3:
            where = {"Bucket": "data", "Key": f"probe/{key}"}
            version = where | {"VersionId": root.put_object(**where, Body=b"x")["VersionId"]}
            for name, call, arguments in (
                ("read", s3.head_object, where),
                ("read a version", s3.head_object, version),
                ("write", s3.put_object, where),
                ("list", s3.list_objects_v2, {"Bucket": "data"}),
                ("configure", s3.delete_bucket_tagging, {"Bucket": "data"}),
                ("write elsewhere", s3.put_object, where | {"Bucket": "site"}),
                ("delete a version", s3.delete_object, version),
                ("delete", s3.delete_object, where),
            ):
                try:
                    call(**arguments)
                except ClientError:
                    continue
                found.add((key, name))
    return found


def test_a_deployment_moves_without_a_change_to_its_application_or_its_job(deployment):
    old, new = deployment.old, deployment.new
    with connect_as(old, "app") as application, closing(connect(old)) as root:
        for content in (b"first", b"second"):
            application.put_object(Bucket="data", Key="report", Body=content)
        lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": LATER}
        application.put_object(
            Bucket="archive", Key="ledger", Body=b"kept", ChecksumAlgorithm="CRC32", **lock
        )
        root.put_object(Bucket="site", Key="index.html", Body=b"public")
    before = permissions(old)
    assert {key for key, _ in before} == {"app", "ann", "backup", "tool"}

    printed = deployment.shell("".join(deployment.steps)).stdout
    changes = re.findall(
        r"Changes that (would be|were) made to policies, groups, users and keys: (\d+)", printed
    )
    assert changes == [
        ("would be", changes[0][1]),
        ("were", changes[0][1]),
    ]  # and none in the last run
    with closing(connect(old)) as source, closing(connect(new)) as target:
        for bucket in ("site", "data", "archive"):
            assert snapshot(target, bucket) == snapshot(source, bucket)
    assert "1.0 GiB" in deployment.shell("mc quota info new/data").stdout
    keys = json.loads(deployment.shell("storectl key list --state state --json").stdout)
    assert [key["access_key"] for key in keys if key["expires_ms"]] == ["paused"]
    assert permissions(new) == before

    deployment.shell(JOB, new)
    assert permissions(new) == before
    assert httpx2.get(f"{new.endpoint}/site/index.html").content == b"public"
    with connect_as(new, "app") as application:
        assert application.get_object(Bucket="data", Key="report")["Body"].read() == b"second"
        ledger = application.head_object(Bucket="archive", Key="ledger")["VersionId"]
        with pytest.raises(ClientError, match="AccessDenied"):
            application.delete_object(Bucket="archive", Key="ledger", VersionId=ledger)


def test_the_job_sets_up_an_empty_store_twice_and_mc_gets_the_answers_of_minio(deployment):
    def answers(server):
        deployment.shell(JOB, server)
        found = {"permissions": permissions(server)}
        for number, command in enumerate(COMMANDS):
            done = deployment.shell(f"mc --json {command}", check=False)
            lines = re.sub(r'"(timestamp|updatedAt)":"[^"]*"', "", done.stdout).splitlines()
            # The user that holds the service accounts of the root is listed only here.
            found[number, command] = done.returncode or sorted(
                one for one in lines if server.access_key not in one
            )
        return found

    assert "6 drives online, 0 drives offline, EC:2" in deployment.shell(JOB, deployment.new).stdout
    assert answers(deployment.new) == answers(deployment.old)
    deployment.shell(JOB, deployment.new)
    assert (
        "backup" in deployment.shell("mc admin accesskey ls store; mc admin policy ls store").stdout
    )
    assert (
        '"parentUser":"app"'
        in deployment.shell("mc --json admin accesskey info store backup").stdout
    )
    assert (
        "storectl config show"
        in deployment.shell("mc admin config get store region", check=False).stderr
    )
