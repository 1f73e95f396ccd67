"""Follows docs/how-to/copy-one-drive.md, and compares the restored stores with a model (I39)."""

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random

import pytest

from cluster.engine.index.sqlite import INDEX_FILE, PAGE_BYTES, Index
from cluster.engine.index.whole_tables import check_whole
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE, JOURNAL_SALT_BYTES
from cluster.engine.local.settings import DriveSettings
from cluster.node.restored_copy import MISSING_OBJECTS_FILE, OLDER_OBJECTS_FILE
from tests.support.docs.code_blocks import blocks_of
from tests.support.drives.file_copy import copy_slowly
from tests.support.e2e.client import Client, ask, client_of
from tests.support.e2e.node import running_node
from tests.support.metrics.scraping import ADMIN_LISTENER, Scraper
from tests.support.programs import in_mount_namespace, require
from tests.support.waiting import block_until, eventually

BACK_UP, PAUSED_BACK_UP, RESTORE = blocks_of("copy-one-drive", "sh")
SIZES = (None, 0, 900, 4000, 16_000, 16_000, 70_000)  # None deletes the key
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
NO_GRACE = {"STORECTL_DRIVE_READ_GRACE_SECONDS": "0"}
pytestmark = pytest.mark.e2e
LONG = pytest.mark.long


class Model:
    """Writes to a store, and knows the values that each key has had since `begin_copy`. None stands for absence."""

    def __init__(self, node, seed=0):
        self.node, self.rng = node, Random(seed)
        self.values = defaultdict(lambda: [None])
        assert ask(node, "PUT", "/data")[0] == 200
        self.write(40, "still")
        self.write(10)

    def write(self, count, prefix="busy"):
        with client_of(self.node) as client:
            for _ in range(count):
                key, size = f"{self.rng.randrange(50)}-{prefix}", self.rng.choice(SIZES)
                value = None if size is None else self.rng.randbytes(size)
                self.values[key].append(value)
                assert client.ask(
                    "DELETE" if size is None else "PUT", f"/data/{key}", value or b""
                )[0] in {200, 204}

    def begin_copy(self):
        for values in self.values.values():
            del values[:-1]

    @contextmanager
    def writing(self):
        def run():
            while not is_over.is_set():
                self.write(5)

        self.begin_copy()
        is_over = threading.Event()
        with ThreadPoolExecutor() as pool:
            writer = pool.submit(run)
            try:
                yield
            finally:
                is_over.set()
            writer.result()

    def check(self, node):
        present = []
        # Without a grace period, a copy can lack a key's data, but have that of an earlier version.
        has_older = (node.drive(1) / OLDER_OBJECTS_FILE).exists()
        older = read_report(node, OLDER_OBJECTS_FILE) if has_older else []
        has_missing = (node.drive(1) / MISSING_OBJECTS_FILE).exists()
        missing = read_report(node, MISSING_OBJECTS_FILE) if has_missing else []
        with client_of(node) as client:
            for key, values in self.values.items():
                status, _, body = client.ask("GET", f"/data/{key}")
                if f"/data/{key}" in missing:
                    assert (status, len(values) > 1) == (503, True), key
                    present.append(key)
                    continue
                assert status in {200, 404}, key
                is_allowed = (
                    body in values if status == 200 else values == [None] or len(values) > 1
                )
                assert is_allowed or (f"/data/{key}" in older and len(values) > 1), (key, status)
                present += [key] * (status == 200)
            assert re.findall("<Key>(.*?)<", client.ask("GET", "/data")[2].decode()) == sorted(
                present
            )


@pytest.fixture
def node(tmp_path):
    with running_node(tmp_path / "volume", drives=1, settings=NO_GRACE) as running:
        yield running


def run(node, *words):
    done = node.storectl(*words)
    assert done.returncode == 0, done.stderr
    return done.stdout


def restore(node, backup):
    node.kill()
    shutil.rmtree(node.root)
    backup.rename(node.root)
    node.start()


@LONG
@pytest.mark.parametrize("seed", range(5))
def test_a_copy_in_any_order_restores(node, tmp_path, seed):
    model, backup, index = Model(node, seed), tmp_path / "backup", node.drive(1) / INDEX_FILE
    for _ in range(1 + seed // 2):
        model.begin_copy()
        for path in copy_slowly(node.root, backup, Random(seed)):
            before = index.stat().st_mtime_ns
            model.write(20 if path == index else model.rng.randrange(2))
            if path == index:
                block_until(
                    lambda before=before: index.stat().st_mtime_ns != before
                )  # a checkpoint
    if seed % 2:
        node.stop()
        list(copy_slowly(backup, node.root, model.rng))
        node.start()
    else:
        restore(node, backup)
    model.check(node)
    node.wait_logged("RecoveredFromCopy")
    node.kill()
    node.start()
    model.check(node)
    assert not [
        text for text in node.status()["warnings"] if "recovered" in text or "journal" in text
    ]


@pytest.mark.parametrize(
    "tool", ["tar", *(pytest.param(tool, marks=LONG) for tool in ("rsync", "restic"))]
)
def test_the_commands_of_the_guide_back_up_a_running_store(node, tmp_path, tool):
    def follow(block):
        (line,) = (line for line in block.splitlines() if tool in line.split())
        places = {"/srv/volume": str(node.root), "/backup/": f"{tmp_path}/backup-"}
        line = re.sub("|".join(places), lambda match: places[match[0]], line)
        variables = {"RESTIC_PASSWORD": "secret", "RESTIC_CACHE_DIR": str(tmp_path / "cache")}
        subprocess.run(["sh", "-c", line], check=True, env=os.environ | variables)

    require(tool)
    if tool == "restic":
        follow("restic -r /backup/restic init")
    model = Model(node)
    for _ in range(2):
        with model.writing():
            follow(BACK_UP)
    assert ask(node, "PUT", "/data/later", bytes(70_000))[0] == 200
    for is_emptied in False, True:
        node.stop()
        if is_emptied:
            shutil.rmtree(node.root)
            node.root.mkdir()
        follow(RESTORE)
        node.start()
        model.check(node)
        node.wait_logged("RecoveredFromCopy")


@pytest.mark.long
@pytest.mark.parametrize(
    ("is_shared", "versions"),
    [(False, 1), pytest.param(True, 1, marks=LONG), pytest.param(False, 150, marks=LONG)],
)
def test_what_a_restore_lacks_is_named_and_serves_when_it_arrives(tmp_path, is_shared, versions):
    def put(key, content, query=""):
        before = set(node.root.glob("drive1/shards/*/*"))
        assert client.ask("PUT", f"/data/{key}", content * 70_000, query)[0] == 200
        (path,) = set(node.root.glob("drive1/shards/*/*")) - before
        return path.relative_to(node.root)

    backup, whole = tmp_path / "backup", tmp_path / "whole"
    with running_node(tmp_path / "volume", drives=1) as node:
        with client_of(node) as client:
            client.ask("PUT", "/data")
            if is_shared:
                run(node, "bucket", "dedup", "data", "on")
            put("overwritten", b"former")
            lacking = [put("overwritten", b"overwritten")]
            client.ask("PUT", "/data", VERSIONING, "versioning=")
            put("replaced", b"old")
            lacking += [put("replaced", b"%d" % number) for number in range(versions - 1)]
            lacking += [put("replaced", b"replaced"), put("again", b"again")]
            reply = client.ask("POST", "/data/open", query="uploads=")[2].decode()
            upload = re.search("<UploadId>(.*?)<", reply)[1]
            lacking.append(put("open", b"part", f"partNumber=1&uploadId={upload}"))
            etag = hashlib.md5(b"part" * 70_000).hexdigest()
            listed = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
            completion = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
            before = list_shards(node)
            upload_parts(client, "/data/parts", [b"parts" * 70_000])
            lacking += [path.relative_to(node.root) for path in list_shards(node) - before]
            short = put("short", b"short")
            list(copy_slowly(node.root, backup, Random(0)))
            later = put("later", b"later")
        copied_at = time.time()
        block_until(lambda: time.time() > copied_at + 1.1)  # a restore begins later than that
        shutil.copytree(backup, whole)
        shutil.copy(node.root / later, backup / later)
        for path in lacking:
            (backup / path).unlink()
        os.truncate(backup / short, 1000)
        restore(node, backup)
        keys = ["again", "overwritten", "parts", "replaced", "short"]
        assert [ask(node, "GET", f"/data/{key}")[0] for key in keys] == [503] * len(keys)
        report = read_report(node, MISSING_OBJECTS_FILE)
        assert set(report) == {f"/data/{key}" for key in (*keys, "open")}
        assert any(f"{len(report)} objects or parts" in text for text in node.status()["warnings"])
        assert (node.drive(1) / "damaged" / later.name).exists()
        with client_of(node) as client:
            status, _, answer = client.ask("POST", "/data/open", completion, f"uploadId={upload}")
            assert (status, b"InvalidPart" in answer) == (400, True)
            client.ask("PUT", "/data/open", b"part" * 70_000, f"partNumber=1&uploadId={upload}")
            assert client.ask("POST", "/data/open", completion, f"uploadId={upload}")[0] == 200
        assert ask(node, "GET", "/data/open") == (200, b"part" * 70_000)
        ask(node, "PUT", "/data/again", b"again" * 70_000)
        assert ask(node, "GET", "/data/again") == (200, b"again" * 70_000)

        node.stop()
        node.start()
        for path in *lacking, short:
            shutil.copy2(whole / path, node.root / path)
        for key in keys:
            assert ask(node, "GET", f"/data/{key}") == (200, key.encode() * 70_000)
        block_until(lambda: node.storectl("cluster", "status").returncode == 0)


def read_report(node, name):
    lines = map(json.loads, (node.drive(1) / name).read_text().splitlines())
    return sorted(f"/{line['bucket']}/{line['key']}" for line in lines)


def upload_parts(client, path, parts):
    upload = re.search(b"<UploadId>(.*?)<", client.ask("POST", path, query="uploads=")[2])[1]
    query, listed = f"uploadId={upload.decode()}", ""
    for number, part in enumerate(parts, 1):
        etag = client.ask("PUT", path, part, f"partNumber={number}&{query}")[1]["etag"]
        listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
    document = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>"
    assert client.ask("POST", path, document.encode(), query)[0] == 200


@pytest.mark.long
@pytest.mark.parametrize("is_large", [False, pytest.param(True, marks=LONG)])
def test_a_key_falls_back_to_the_version_whose_data_the_copy_has(tmp_path, is_large):
    """The copy takes the shards first, and the journal after many changes and a rewrite."""

    def put(path, size):
        body = os.urandom(size)
        status, headers, _ = client.ask("PUT", path, body)
        assert status == 200
        versions[path].append(headers.get("x-amz-version-id"))
        return body

    def check():
        for path, body in expected.items():
            assert ask(node, "GET", path) == (200, body), path
        assert ask(node, "GET", "/data/deleted")[0] == 404
        assert ask(node, "GET", "/data/recreated")[0] == 503

    versions, backup = defaultdict(list), tmp_path / "backup"
    sizes = {f"/data/{size}": size for size in (0, 900, 16_000, 70_000)}
    sizes |= {"/versions/kept": 70_000, "/versions/pruned": 70_000, "/shared/key": 300_000}
    with running_node(tmp_path / "volume", drives=1) as node:
        with client_of(node) as client:
            for bucket in "/data", "/versions", "/shared":
                client.ask("PUT", bucket)
            client.ask("PUT", "/versions", VERSIONING, "versioning=")
            run(node, "bucket", "dedup", "shared", "on")
            for path in *sizes, "/data/deleted", "/data/recreated":
                put(path, 70_000)
            expected = {path: put(path, size) for path, size in sizes.items()}
            parts = [os.urandom(5 << 20) for _ in range(17 if is_large else 1)] + [b"end"]
            upload_parts(client, "/data/parts", parts)
            expected["/data/parts"] = b"".join(parts)
            for path in "/data/deleted", "/data/recreated":
                client.ask("DELETE", path)
            shutil.copytree(node.drive(1) / "shards", tmp_path / "shards")

            for path in *expected, "/data/recreated":
                for _ in range(40 if is_large else 2):
                    put(path, 300_000)
            upload_parts(client, "/data/900", [os.urandom(70_000)])
            for version in versions["/versions/pruned"][:2]:
                client.ask("DELETE", "/versions/pruned", query=f"versionId={version}")
        journal = node.drive(1) / JOURNAL_FILE
        salt = journal.read_bytes()[:JOURNAL_SALT_BYTES]
        node.kill()
        node.start()
        block_until(lambda: journal.read_bytes()[:JOURNAL_SALT_BYTES] != salt)
        list(copy_slowly(node.root, backup, Random(0)))
        shutil.rmtree(backup / "drive1/shards")
        (tmp_path / "shards").rename(backup / "drive1/shards")

        restore(node, backup)
        check()
        assert read_report(node, OLDER_OBJECTS_FILE) == sorted(expected)
        assert "/data/recreated" in read_report(node, MISSING_OBJECTS_FILE)
        assert any(f"{len(expected)} keys" in text for text in node.status()["warnings"])
        node.stop()
        with closing(Index(node.drive(1))) as index:
            check_whole(index)
            garbage = {data_id for data_id, _ in index.due_garbage(sys.maxsize, sys.maxsize)}
        for path in node.drive(1).glob("shards/*/*"):
            if bytes.fromhex(path.stem) in garbage:
                path.unlink()
        node.start()
        check()


@pytest.mark.long
@pytest.mark.parametrize("is_overlapping", [True, False])
def test_a_copy_that_overlaps_a_stop_is_told_from_an_unfinished_restore(tmp_path, is_overlapping):
    original = tmp_path / "original"
    with running_node(tmp_path / "volume", drives=1) as node:
        shards = node.drive(1) / "shards"
        ask(node, "PUT", "/data")
        ask(node, "PUT", "/data/key", b"old" * 70_000)
        shutil.copytree(shards, tmp_path / "early")
        copied_at = time.time()
        block_until(lambda: time.time() > copied_at + 0.5)  # a directory takes 256 ms of files
        before = list_shards(node)
        ask(node, "PUT", "/data/key", b"new" * 70_000)
        (latest,) = list_shards(node) - before
        node.stop()
        node.root.rename(original)
        shutil.copytree(original, node.root)
        if is_overlapping:
            shutil.rmtree(shards)
            (tmp_path / "early").rename(shards)
        else:
            latest.unlink()
        node.start()
        assert ("RecoveredFromCopy" in node.log.read_text()) == is_overlapping
        if is_overlapping:
            assert ask(node, "GET", "/data/key") == (200, b"old" * 70_000)
            assert read_report(node, OLDER_OBJECTS_FILE) == ["/data/key"]


@LONG
def test_a_copy_that_takes_the_index_last_has_each_key(tmp_path):
    backup = tmp_path / "backup"
    with running_node(tmp_path / "volume", drives=1) as node:
        ask(node, "PUT", "/data")
        ask(node, "PUT", "/data/key", b"old" * 70_000)
        list(copy_slowly(node.root, backup, Random(0)))
        ask(node, "PUT", "/data/key", b"new" * 70_000)
        for path in node.drive(1).glob(f"{INDEX_FILE}*"):
            shutil.copy2(path, backup / "drive1")
        restore(node, backup)
        assert ask(node, "GET", "/data/key") == (200, b"old" * 70_000)


def list_shards(node):
    return set(node.drive(1).glob("shards/*/*"))


@LONG
@pytest.mark.parametrize("is_paused", [True, False])
@pytest.mark.parametrize("first", ["shards", JOURNAL_FILE])
def test_a_copy_that_outlasts_the_grace_period_has_each_key_or_names_it(
    node, tmp_path, first, is_paused
):
    """Between the two halves of the copy, all keys are replaced, and the node crashes and rewrites its journal."""

    def replace_all():
        for path in sizes:
            assert ask(node, "PUT", path, os.urandom(70_000))[0] == 200

    def rsync(*arguments):
        assert subprocess.run(["rsync", "-aR", *arguments, backup], check=False).returncode in {
            0,
            24,
        }

    require("rsync")
    backup = tmp_path / "backup"
    journal = node.drive(1) / JOURNAL_FILE
    sizes = {f"/data/{size}": size for size in (900, 16_000, 70_000)}
    bodies = {path: os.urandom(size) for path, size in sizes.items()}
    ask(node, "PUT", "/data")
    for path, body in bodies.items():
        assert ask(node, "PUT", path, body)[0] == 200
    original_shards = list_shards(node)
    pause, _, resume = (line.split()[1:] for line in PAUSED_BACK_UP.splitlines())
    if is_paused:
        run(node, *pause)
    rsync(f"{node.root}/./drive1/{first}")

    replace_all()
    salt = journal.read_bytes()[:JOURNAL_SALT_BYTES]
    node.kill()
    node.start()
    block_until(lambda: journal.read_bytes()[:JOURNAL_SALT_BYTES] != salt)
    replace_all()
    if is_paused:
        # No event shows that nothing was collected.
        time.sleep(DriveSettings().collect_seconds + 1)
    else:
        block_until(lambda: original_shards.isdisjoint(list_shards(node)))
    rsync(f"--exclude=/drive1/{first}", f"{node.root}/./")
    run(node, *resume)
    block_until(lambda: len(list_shards(node)) == len(sizes))

    restore(node, backup)
    wrong = [path for path, body in bodies.items() if ask(node, "GET", path) != (200, body)]
    if is_paused:
        assert wrong == []
        assert any("heal resume" in text for text in node.status()["warnings"])
    else:
        assert wrong
        assert read_report(node, MISSING_OBJECTS_FILE) == sorted(wrong)
        assert any(MISSING_OBJECTS_FILE in text for text in node.status()["warnings"])


@pytest.mark.long
def test_a_rotation_removes_the_past_from_the_journal(node, tmp_path):
    journal, content = node.drive(1) / JOURNAL_FILE, b"the content of a deleted object"
    ask(node, "PUT", "/data")
    ask(node, "PUT", "/data/key", content)
    ask(node, "DELETE", "/data/key")
    assert content in journal.read_bytes()
    passphrase = tmp_path / "passphrase"
    passphrase.write_text("a passphrase that is long enough")
    passphrase.chmod(0o600)
    backup = "--backup", str(tmp_path / "secrets"), "--passphrase-file", str(passphrase)
    run(node, "cluster", "rotate", "master-key", "--yes", *backup)
    block_until(lambda: content not in journal.read_bytes())


@pytest.mark.long
@pytest.mark.parametrize(
    "fault",
    ["garbage", *(pytest.param(fault, marks=LONG) for fault in ("zeros", "deleted", "journal"))],
)
def test_a_running_store_rebuilds_its_index_with_its_users(node, fault):
    model, index = Model(node), node.drive(1) / INDEX_FILE
    model.begin_copy()
    run(node, "user", "add", "alice")
    kept, revoked = (json.loads(run(node, "key", "create", "alice", "--json")) for _ in range(2))
    run(node, "key", "remove", revoked["access_key"])
    node.stop()
    node.start()
    if fault == "journal":
        (node.drive(1) / JOURNAL_FILE).unlink()
        block_until((node.drive(1) / JOURNAL_FILE).exists)
    with index.open("r+b") as file:
        if fault == "garbage":
            file.write(b"\xa5" * index.stat().st_size)
        elif (
            fault == "zeros"
        ):  # in the last page of a row, where they pass the checksum of the page
            value = next(value for (value,) in model.values.values() if len(value or b"") == 16_000)
            os.pwrite(
                file.fileno(),
                bytes(PAGE_BYTES),
                file.read().index(value[-32:]) // PAGE_BYTES * PAGE_BYTES,
            )
        else:
            index.unlink()
    eventually(lambda: model.check(node))
    node.wait_logged("DriveReturned")
    model.check(node)
    assert "IndexRebuilt" in node.log.read_text()
    for key in kept, revoked:
        with closing(Client(node.endpoint, key["access_key"], key["secret_key"])) as client:
            assert (b"InvalidAccessKeyId" in client.ask("GET", "/")[2]) == (key is revoked)


@LONG
def test_a_store_with_an_unused_second_drive_rebuilds_its_index(node, tmp_path):
    model, spare = Model(node), tmp_path / "spare"
    model.begin_copy()
    spare.mkdir()
    run(node, "drive", "add", str(spare), "--yes", "--force")
    assert any("is no backup" in text for text in node.status()["warnings"])
    node.stop()
    (node.drive(1) / INDEX_FILE).unlink()
    node.start()
    model.check(node)


@LONG
def test_the_journal_gives_way_to_data_and_returns(tmp_path):
    def fill(size):
        count = 0
        while (status := ask(node, "PUT", f"/filler/{count}", bytes(size))[0]) == 200:
            count += 1
        assert status == 507, node.log.read_text()[-5000:]
        return count

    def empty(count):
        for number in range(count):
            assert ask(node, "DELETE", f"/filler/{number}")[0] == 204

    def has_warning():
        return any("is no backup" in text for text in node.status()["warnings"])

    mount = in_mount_namespace(
        'mount -t tmpfs -o size=64m none "$1" && shift && exec "$@"', tmp_path / "drive1"
    )
    # The default reserve, which is a tenth of this volume. The log of the index needs it.
    reserve = {"STORECTL_DRIVE_MIN_FREE_MIB": "1024"}
    settings = ADMIN_LISTENER | reserve | {"STORECTL_ADMIN_METRICS_PUBLIC": "true"}
    with running_node(tmp_path, drives=1, wrapper=tuple(mount), settings=settings) as node:
        model, metrics = Model(node), Scraper(node)
        drive = Path(f"/proc/{node.process.pid}/root{node.drive(1)}")
        model.begin_copy()
        ask(node, "PUT", "/filler")
        count = fill(1 << 20)
        assert not has_warning()  # this journal is small enough for the reserve
        (drive / INDEX_FILE).unlink()
        node.wait_logged("DriveReturned")
        model.check(node)
        empty(count)

        count = fill(16_000)
        assert count * 16_000 > 48 << 20
        assert has_warning()
        assert (drive / JOURNAL_FILE).stat().st_size == 0
        empty(count)
        metrics.has("journal_missing", 0)

        for number in range(600):
            assert ask(node, "PUT", f"/filler/{number}", bytes(16_000))[0] == 200
        assert ask(node, "PUT", "/filler/large", bytes(60 << 20))[0] == 507
        assert not has_warning()
        # That attempt has removed the deleted objects. The index returns their pages in the background.
        block_until(lambda: (drive / INDEX_FILE).stat().st_blocks * 512 < 15 << 20, 60)
        assert ask(node, "PUT", "/filler/large", bytes(40 << 20))[0] == 200
        assert has_warning()
        assert ask(node, "DELETE", "/filler/large")[0] == 204
        metrics.has("journal_missing", 0)

        (drive / "foreign").write_bytes(bytes(shutil.disk_usage(drive).free - (1 << 20)))
        metrics.has("journal_missing", 1)
        (drive / "foreign").unlink()
        metrics.has("journal_missing", 0)
        model.check(node)


def test_a_crash_and_a_change_of_the_owner_are_not_reported_as_a_loss(node):
    ask(node, "PUT", "/owned")
    assert ask(node, "PUT", "/owned/key", bytes(70_000))[0] == 200
    node.kill()
    for path in node.root.rglob("*"):
        os.chown(path, os.geteuid(), os.getegid())
    node.start()
    (warning,) = (text for text in node.status()["warnings"] if "restor" in text or "copy" in text)
    assert "nothing is lost" in warning
    assert "was recovered" not in warning
