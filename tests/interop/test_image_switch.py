"""The built image takes over a volume that the real MinIO has written, and the init job of that deployment runs on."""

import contextlib
import os
import subprocess
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from tests.interop.containers import Container, open_engine, wait_until
from tests.support.checkout import ROOT
from tests.support.e2e.client import Client
from tests.support.minio.server import running_minio

pytestmark = pytest.mark.interop
MC = ROOT / ".cache/interop/bin/mc"
JOB = Path(__file__).with_name("init-job.sh")
# The job does not know the last user, who can therefore come only from the volume.
USERS = ("app", "ann", "former", "backup", "tool", "paused", "by-hand")
BY_HAND = "mc admin user add store by-hand by-hand-secret; mc admin policy attach store readonly --user by-hand"
AS_DOCKER = {"read_only": frozenset(), "user": 0, "has_capabilities": True}


def observe(url, root):
    """Returns the content and the ETag of each version for each user who can read it, and else the status."""
    versions, seen = [("/data/a", "")], {}
    for bucket in ("site", "data", "archive"):
        listing = ET.fromstring(get(url, root, f"/{bucket}", "versions")[2])
        for one in listing.iterfind("{*}Version"):
            key, version = one.findtext("{*}Key"), one.findtext("{*}VersionId")
            versions.append((f"/{bucket}/{key}", f"versionId={version}"))
    assert len(versions) == 5
    for keys in (root, *((user, f"{user}-secret") for user in USERS)):
        for path, query in versions:
            status, headers, body = get(url, keys, path, query)
            seen[keys[0], path, query] = (headers["etag"], hash(body)) if status == 200 else status
    return seen


def get(url, keys, path, query):
    with contextlib.closing(Client(url, *keys)) as client:  # MinIO drops it after some answers
        return client.ask("GET", path, query=query)


def read_files(volume):
    files = (one for one in volume.rglob("*") if ".storectl" not in one.parts and one.is_file())
    return {one: hash(one.read_bytes()) for one in files}


def test_only_the_image_changes(tmp_path):
    if not MC.exists():
        pytest.skip("mc is not installed: run `make interop`")
    volume = tmp_path / "minio/data"
    with running_minio(volume.parent, MINIO_KMS_SECRET_KEY=None) as minio:
        root = minio.access_key, minio.secret_key
        variables = {"MINIO_ROOT_USER": root[0], "MINIO_ROOT_PASSWORD": root[1]}
        own = {"S3_URL": minio.endpoint, "HOME": str(tmp_path), "PATH": f"{MC.parent}:{os.defpath}"}
        subprocess.run(
            ["sh", "-c", JOB.read_text() + BY_HAND], cwd=tmp_path, env=variables | own, check=True
        )
        with contextlib.closing(Client(minio.endpoint, *root)) as client:
            for path, size in (
                ("/site/a", 10),
                ("/data/a", 3_000_000),
                ("/data/a", 0),
                ("/archive/b/c", 200_000),
            ):
                assert client.ask("PUT", path, os.urandom(size))[0] == 200
        before = observe(minio.endpoint, root)
        minio.process.terminate()
        minio.process.wait(120)
    files = read_files(volume)

    store = Container(
        names=["minio"], arguments=["server", "/data", "--console-address", ":9001"], environment=variables,
        mounts={"/data": volume}, **AS_DOCKER,
    )  # fmt: skip
    with open_engine(tmp_path, 4) as engine:
        # The first job uses the image's mc and runs during the import. The second uses MinIO's and runs during a
        # restart.
        for mounts in ({}, {"/usr/bin/mc": MC.resolve()}):
            job = Container(
                names=["job"], entrypoint=["sh", "-c", JOB.read_text()], mounts=mounts,
                environment=variables | {"S3_URL": "http://minio:9000"}, **AS_DOCKER,
            )  # fmt: skip
            engine.start(store)
            # Both clients give up on refused connections. The node opens its port long before it is ready.
            wait_until(lambda: store.is_listening(9000), engine.read_logs)
            engine.start(job)
            assert job.process.wait(600) == 0, engine.read_logs()
            engine.wait_healthy(store)
            assert observe(f"http://{store.host}:9000", root) == before
            assert [store.get_status("http", 9000, path) for path in ("/site/a", "/data/a")] == [
                200,
                403,
            ]
            assert "archive/" in store.execute("mc", "ls", "local").stdout
            assert engine.stop(job) == engine.stop(store) == 0

    assert read_files(volume) == files
    with running_minio(volume.parent, minio, MINIO_KMS_SECRET_KEY=None) as again:
        assert observe(again.endpoint, root) == before
