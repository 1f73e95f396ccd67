"""The Docker registry (CNCF Distribution) keeps its images in a real node, and skopeo pushes and pulls them."""

import gzip
import hashlib
import io
import json
import random
import subprocess
import tarfile
import time
import urllib.request
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from tests.interop.applications import OBJECT_ACTIONS, declare_application
from tests.support.e2e.cluster import READY_SECONDS, free_port
from tests.support.e2e.node import running_node
from tests.support.e2e.real_clients import CLEAN_ENVIRONMENT, run
from tests.support.migrate.stores import connect
from tests.support.programs import require

pytestmark = pytest.mark.interop
# These are the permissions that the documentation of the registry's S3 driver lists.
ACTIONS = [
    *OBJECT_ACTIONS,
    "s3:AbortMultipartUpload",
    "s3:GetBucketLocation",
    "s3:ListBucket",
    "s3:ListBucketMultipartUploads",
    "s3:ListMultipartUploadParts",
]
MEDIA_TYPE = "application/vnd.docker"
LARGE = 34 << 20  # The registry uploads in parts of 10 MiB, and copies in parts above 32 MiB.


def make_layer(size: int) -> bytes:
    """Returns a compressed archive of one random file."""
    archive, entry = io.BytesIO(), tarfile.TarInfo("data")
    entry.size = size
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.addfile(entry, io.BytesIO(random.randbytes(size)))
    return gzip.compress(archive.getvalue(), 0)


def write_image(directory: Path, *layers: bytes) -> None:
    """Writes an image in the form of skopeo's transport `dir:`."""

    def describe(kind: str, blob: bytes) -> dict[str, object]:
        digest = hashlib.sha256(blob).hexdigest()
        (directory / digest).write_bytes(blob)
        return {
            "mediaType": f"{MEDIA_TYPE}.{kind}",
            "size": len(blob),
            "digest": f"sha256:{digest}",
        }

    directory.mkdir()
    ids = [f"sha256:{hashlib.sha256(gzip.decompress(layer)).hexdigest()}" for layer in layers]
    config = {"architecture": "amd64", "os": "linux", "rootfs": {"type": "layers", "diff_ids": ids}}
    manifest = {
        "schemaVersion": 2,
        "mediaType": f"{MEDIA_TYPE}.distribution.manifest.v2+json",
        "config": describe("container.image.v1+json", json.dumps(config).encode()),
        "layers": [describe("image.rootfs.diff.tar.gzip", layer) for layer in layers],
    }
    (directory / "manifest.json").write_text(json.dumps(manifest))
    (directory / "version").write_text("Directory Transport Version: 1.1\n")


def digests(directory: Path) -> dict[str, str]:
    return {one.name: hashlib.sha256(one.read_bytes()).hexdigest() for one in directory.iterdir()}


@contextmanager
def running_registry(config: Path, address: str):
    command, log = [require("docker-registry"), "serve", config], config.with_suffix(".log")
    with (
        log.open("wb") as output,
        subprocess.Popen(command, env=CLEAN_ENVIRONMENT, stdout=output, stderr=output) as process,
    ):
        try:
            deadline = time.monotonic() + READY_SECONDS
            while True:
                with suppress(OSError), urllib.request.urlopen(f"http://{address}/v2/"):
                    break
                assert process.poll() is None, log.read_text()
                assert time.monotonic() < deadline, log.read_text()
                time.sleep(0.05)
            yield
        finally:
            process.kill()


def test_images_are_pushed_pulled_deleted_and_collected(tmp_path):
    skopeo = [require("skopeo"), "--insecure-policy"]
    address, config = f"127.0.0.1:{free_port()}", tmp_path / "registry.yml"
    shared, large = make_layer(1000), make_layer(LARGE)
    write_image(tmp_path / "large", shared, large)
    write_image(tmp_path / "small", shared, make_layer(2000))

    def pull_and_compare(name: str) -> None:
        source, pulled = f"docker://{address}/team/app:{name}", tmp_path / "pulled"
        run(*skopeo, "copy", "--src-tls-verify=false", source, f"dir:{pulled}")
        assert digests(pulled) == digests(tmp_path / name)

    with running_node(tmp_path / "node") as node, closing(connect(node)) as s3:
        access_key, secret = declare_application(node, "registry", ACTIONS)
        driver = {
            "regionendpoint": node.endpoint,
            "region": "us-east-1",
            "bucket": "registry",
            "accesskey": access_key,
            "secretkey": secret,
        }
        storage = {"s3": driver, "delete": {"enabled": True}}
        config.write_text(
            json.dumps({"version": 0.1, "storage": storage, "http": {"addr": address}})
        )

        def large_blobs() -> list[dict[str, str]]:
            stored = s3.list_objects_v2(Bucket="registry")["Contents"]
            return [one for one in stored if one["Size"] > LARGE]

        with running_registry(config, address):
            for name in ("large", "small"):
                target = f"docker://{address}/team/app:{name}"
                run(*skopeo, "copy", "--dest-tls-verify=false", f"dir:{tmp_path / name}", target)
                pull_and_compare(name)  # The registry redirects to presigned URLs.
            (blob,) = large_blobs()
            assert hashlib.sha256(large).hexdigest() in blob["Key"]
            assert "-" in blob["ETag"]
            run(*skopeo, "delete", "--tls-verify=false", f"docker://{address}/team/app:large")
        run(require("docker-registry"), "garbage-collect", str(config))
        assert large_blobs() == []
        assert "Uploads" not in s3.list_multipart_uploads(Bucket="registry")
        with running_registry(config, address):
            tags = run(*skopeo, "list-tags", "--tls-verify=false", f"docker://{address}/team/app")
            assert json.loads(tags)["Tags"] == ["small"]
            pull_and_compare("small")
