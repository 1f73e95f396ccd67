"""`storectl salvage` on the drives of a real node with a gateway, which was killed."""

import base64
import contextlib
import hashlib
import random
import re
import shutil
import subprocess
import sys
from pathlib import Path

import attrs
import pytest
from awscrt.checksums import crc64nvme

from cli import exits
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.format import inspect_directory
from cluster.standing.drive_notes import write_standing
from cluster.standing.rule import NO_TESTIMONY, FateCause
from tests.support.e2e.client import Client
from tests.support.e2e.node import NodeProcess, running_node
from tests.support.e2e.salvage import salvage
from tests.support.programs import in_mount_namespace

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

AES = {"x-amz-server-side-encryption": "AES256"}
KMS = {"x-amz-server-side-encryption": "aws:kms"}
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
HOSTILE = ("../../../escaped", "/rooted", "a", "x" * 300, "twice//slash", "file/")


@attrs.define
class Filler:
    """Writes objects, and remembers the body of each version by (bucket, key, version id)."""

    client: Client
    bodies: dict = attrs.field(factory=dict)
    rng: random.Random = attrs.field(factory=lambda: random.Random(1))

    def ask(self, *request, **options):
        status, headers, body = self.client.ask(*request, **options)
        assert status < 300, body
        return headers, body

    def put(self, bucket, key, size, headers=None):
        body = self.rng.randbytes(size)
        answer, _ = self.ask("PUT", f"/{bucket}/{key}", body, headers=headers)
        version = answer.get("x-amz-version-id", "null")
        self.bodies[bucket, key, version] = body
        return version

    def delete(self, bucket, key, version="null"):
        self.ask("DELETE", f"/{bucket}/{key}", query=f"versionId={version}")
        del self.bodies[bucket, key, version]

    def upload(self, bucket, key, sizes, headers=None):
        path, parts = f"/{bucket}/{key}", [self.rng.randbytes(size) for size in sizes]
        _, begun = self.ask("POST", path, query="uploads", headers=headers)
        upload, listed = re.search("<UploadId>(.*)</UploadId>", begun.decode())[1], ""
        for number, part in enumerate(parts, 1):
            answer, _ = self.ask("PUT", path, part, f"partNumber={number}&uploadId={upload}")
            listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{answer['etag']}</ETag></Part>"
        listed = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>"
        self.ask("POST", path, listed.encode(), f"uploadId={upload}")
        self.bodies[bucket, key, "null"] = b"".join(parts)


def fill(filler: Filler) -> None:
    for bucket in ("data", "history", "gone"):
        filler.ask("PUT", f"/{bucket}")
    for size in (0, 100, 30_000, 600_000):
        filler.put("data", f"plain/{size}", size)
        filler.put("data", f"secret/{size}", size, KMS if size == 100 else AES)
    filler.put("data", "plain/padded", 300_001)
    filler.upload("data", "plain/parts", [5 << 20, 70_000])
    filler.upload("data", "secret/parts", [5 << 20, 70_000], AES)
    described = {"content-type": "text/x-test", "x-amz-meta-a": "b", "x-amz-tagging": "c=d"}
    filler.put("data", "described", 10, described)
    for key in (*HOSTILE, "a/b", "a/c", "overwritten", "overwritten", "deleted"):
        filler.put("data", key, 10)
    filler.put("data", "directory/", 0)
    filler.delete("data", "deleted")
    filler.put("gone", "key", 30_000)
    filler.delete("gone", "key")
    filler.ask("DELETE", "/gone")
    filler.put("history", "key", 10)
    filler.ask("PUT", "/history", VERSIONING, "versioning")
    versions = [filler.put("history", "key", 10 if n % 8 else 30_000) for n in range(40)]
    filler.delete("history", "key", versions[3])
    filler.put("history", "hidden", 10)
    filler.ask("DELETE", "/history/hidden")


@attrs.frozen
class Store:
    """The drives of a node that is not running, and what they should hold."""

    node: NodeProcess
    bodies: dict

    def copy(self, root: Path, *numbers: int) -> list[Path]:
        ignore = shutil.ignore_patterns("ballast")
        return [shutil.copytree(self.node.drive(n), root / f"d{n}", ignore=ignore) for n in numbers]


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with running_node(tmp_path_factory.mktemp("store"), arguments=("--workers=2",)) as node:
        with contextlib.closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
            filler = Filler(client)
            fill(filler)
        for (bucket, key, version), body in filler.bodies.items():
            if len(body) > 4096 and version == "null":
                node.wait_for_shards(f"/{bucket}/{key}")
        running = node.storectl("salvage", f"--drives={node.drive(1)}", f"--to={node.root}/out")
        assert (running.returncode, "stop the node" in running.stderr) == (exits.CONFIG, True)
        node.kill()
        node.state.rename(node.root / "kept")
        node.state.mkdir()
        # The node's other processes end a little later: a lock on its state directory waits for them.
        subprocess.run(["flock", node.root / "kept", "true"], check=True, timeout=60)
    return Store(node, filler.bodies)


def snapshot(drives):
    paths = [path for drive in drives for path in drive.rglob("*")]
    return {path: (path.stat().st_mtime_ns, path.stat().st_size) for path in paths}


def test_k_drives_give_every_version_and_are_not_changed(store, tmp_path):
    drives = [store.node.drive(number) for number in (2, 4, 5, 6)]
    before = snapshot(drives)
    done = salvage(tmp_path, drives, f"--state={store.node.root}/kept")
    assert (done.status, done.report["complete"]) == (exits.OK, True), done.report
    assert done.bodies == store.bodies
    assert snapshot(drives) == before

    entries = dict(done.manifest)
    renamed = {
        key for (_, key, _), e in entries.items() if e.get("path", "").startswith("renamed/")
    }
    assert renamed == set(HOSTILE)
    assert (done.root / "objects/data/directory").is_dir()
    assert [path.name for path in (done.root / "objects/history").iterdir()] == ["key"]
    assert sum("delete_marker" in entry for entry in entries.values()) == 1
    described = {"content_type": "text/x-test", "metadata": {"a": "b"}, "tags": {"c": "d"}}
    assert described.items() <= entries["data", "described", "null"].items()
    secret, body = (
        entries["data", "secret/30000", "null"],
        store.bodies["data", "secret/30000", "null"],
    )
    assert secret["etag"] == hashlib.md5(body).hexdigest()
    assert base64.b64decode(secret["checksum"]["value"]) == crc64nvme(body).to_bytes(8, "big")


def test_an_ended_drive_and_damage_in_different_places_lose_no_data(store, tmp_path):
    drives = store.copy(tmp_path, 1, 2, 3, 4, 5, 6)
    ended = inspect_directory(drives[2]).format.drive
    write_standing(drives[3], NO_TESTIMONY.with_fate(ended, FateCause.LOST_COMMITS))
    for path in drives[0].rglob(f"{INDEX_FILE}*"):
        path.write_bytes(b"garbage" * 1000)
    for path in drives[1].rglob("format.json*"):
        path.write_bytes(b"")
    # Every drive has a bad block in each large shard, but no stripe has more than one.
    for number, drive in enumerate(drives):
        for path in drive.rglob("shards/*/*"):
            if path.stat().st_size > 1 << 20:
                with path.open("r+b") as file:
                    file.seek(1000 + number * 65_540)
                    file.write(b"rotten")
    done = salvage(tmp_path, drives)  # the drives of a single node hold the master key in shares
    assert (done.status, done.bodies) == (exits.OK, store.bodies), done.report
    assert len(done.report["warnings"]) == 3  # the format, the index and the ended drive


def test_what_cannot_be_decoded_or_decrypted_is_listed(store, tmp_path):
    done = salvage(tmp_path, [store.node.drive(number) for number in (1, 2, 3)])
    assert (done.status, done.report["gaps"]) == (exits.FAILED, [])
    assert done.bodies.items() <= store.bodies.items()
    assert done.failures.keys() == store.bodies.keys() - done.bodies.keys()
    assert "only 3 of the 4" in done.failures["data", "plain/600000", "null"]
    assert "--backup" in done.failures["data", "secret/100", "null"]
    assert ("data", "plain/100", "null") in done.bodies


def test_less_than_a_read_quorum_is_never_called_complete(store, tmp_path):
    drives = [store.node.drive(1), store.node.drive(2)]
    done = salvage(tmp_path, drives, "--bucket=data", "--prefix=a/")
    assert {key for _, key, _ in done.bodies} == {"a/b", "a/c"}
    assert (done.status, done.failures) == (exits.FAILED, {})
    assert "fewer than a read quorum" in done.report["gaps"][0]


def test_shard_files_alone_give_their_objects_and_parts(store, tmp_path):
    drives = store.copy(tmp_path, 1, 3, 4, 6)
    for path in tmp_path.glob(f"*/{INDEX_FILE}*"):
        path.unlink()
    done = salvage(tmp_path, drives, "--prefix=plain/")
    assert (done.status, done.failures, done.report["unlisted"]) == (exits.FAILED, {}, 4)
    (directory,) = done.root.glob("unlisted/_*/plain")
    for name, pattern in ("600000", "600000"), ("padded", "padded"), ("parts", "parts.*"):
        content = b"".join(path.read_bytes() for path in sorted(directory.glob(pattern)))
        assert content == store.bodies["data", f"plain/{name}", "null"]
    text = store.node.storectl(
        "salvage", f"--drives={drives[0]}", "--prefix=x", f"--to={tmp_path}/text"
    )
    assert "Objects not salvaged: unknown" in text.stdout


@pytest.mark.long
def test_drives_on_a_read_only_mount_are_read(store, tmp_path):
    root = store.node.root
    script = f'mount --bind {root} {root} && mount -o remount,bind,ro {root} && exec "$@"'
    command = ["salvage", f"--drives={root}/drive{{1...6}}", f"--to={tmp_path}/out"]
    output = subprocess.check_output(
        in_mount_namespace(script, sys.executable, "-m", "cli.main", *command),
        text=True, timeout=120,
    )  # fmt: skip
    assert f": {len(store.bodies)} (" in " ".join(output.split())
