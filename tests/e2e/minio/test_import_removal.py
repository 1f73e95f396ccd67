"""`node remove-minio-files` needs little space, and never removes the only copy of anything without consent."""

import json
import os
import random
import re
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from tests.support.e2e.forking import run_forked
from tests.support.e2e.moves import mounted
from tests.support.migrate.stores import connect
from tests.support.minio.importing import (
    ImportingServer,
    advised_variable,
    server_on,
    server_on_plain_files,
)
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]


@pytest.mark.mounts
def test_a_full_volume_is_moved_unless_a_version_is_larger_than_its_free_space(tmp_path):
    with mounted(tmp_path / "data", 256):
        server, data = server_on_plain_files(tmp_path), random.randbytes(4 << 20)
        (tmp_path / "data/files/large").write_bytes(data * 8)
        for number in range(49):
            (tmp_path / f"data/files/{number}").write_bytes(data)
        assert shutil.disk_usage(tmp_path / "data").free < 25 << 20
        with server.serving(STORECTL_DRIVE_MIN_FREE_MIB="8"):
            before = server.minio_files()
            for option in "--dry-run", "--yes":
                refusal = server.remove_minio(option)
                assert (refusal.returncode, "the move needs" in refusal.stderr) == (3, True)
            assert server.minio_files() == before
            assert server.ask("PUT", "/files/new", data)[0] == 200
            assert server.ask("GET", "/files/large") == (200, data * 8)
            server.ask("DELETE", "/files/large")
            server.remove_minio("--yes", "--accept-missing=1").check_returncode()
            assert all(server.ask("GET", f"/files/{number}")[1] == data for number in range(49))


@pytest.mark.mounts
def test_files_with_other_links_free_no_space_and_deleted_objects_make_up_for_them(tmp_path):
    with mounted(tmp_path / "data", 128):
        server = server_on_plain_files(tmp_path)
        (tmp_path / "data/files/z-spare").write_bytes(bytes(60 << 20))
        (tmp_path / "data/.backup").mkdir()
        for number in range(30):
            (path := tmp_path / f"data/files/{number}").write_bytes(bytes(1 << 20))
            os.link(path, tmp_path / f"data/.backup/{number}")
        with server.serving(STORECTL_DRIVE_MIN_FREE_MIB="8"):
            server.ask("DELETE", "/files/z-spare")
            os.link(tmp_path / "data/files/z-spare", spare := tmp_path / "data/.backup/spare")
            assert "the move needs" in server.remove_minio("--yes", "--accept-missing=1").stderr
            spare.unlink()
            server.remove_minio("--yes", "--accept-missing=1").check_returncode()
            assert server.ask("PUT", "/files/new", bytes(1 << 20))[0] == 200


@pytest.mark.mounts
def test_a_move_without_enough_inodes_is_refused(tmp_path):
    with mounted(tmp_path / "data", 256):
        server = server_on_plain_files(tmp_path)
        (tmp_path / "data/files/parts").write_bytes(bytes(1000 * 20_000))
        sidecar = {"meta": {"etag": "0" * 32 + "-1000"}, "parts": [{"size": 20_000}] * 1000}
        (tmp_path / "data/.minio.sys/buckets/files/parts/fs.json").write_text(json.dumps(sidecar))
        subprocess.run(["mount", "-o", "remount,nr_inodes=1000", tmp_path / "data"], check=True)
        with server.serving():
            assert "more inodes" in server.remove_minio("--yes").stderr


def test_a_download_of_many_parts_outlasts_the_move_of_its_data(tmp_path):
    server, data = server_on_plain_files(tmp_path), random.randbytes(40 << 20)
    (tmp_path / "data/files/parts").write_bytes(data)
    sidecar = {"meta": {"etag": "0" * 32 + "-20"}, "parts": [{"size": 2 << 20}] * 20}
    (tmp_path / "data/.minio.sys/buckets/files/parts/fs.json").write_text(json.dumps(sidecar))
    with server.serving(), closing(connect(server)) as s3:
        body = s3.get_object(Bucket="files", Key="parts")["Body"]
        first = body.read(1000)
        server.remove_minio("--yes").check_returncode()
        assert (server.minio_files(), first + body.read() == data) == ({}, True)
        assert server.ask("GET", "/files/parts", b"", "partNumber=20") == (206, data[-2 << 20 :])


def test_a_store_that_needs_the_files_is_not_separated_from_them(tmp_path):
    server = server_on("single", tmp_path)
    with server.serving("MinioImported"):
        (drive,) = json.loads(server.storectl("cluster", "status", "--json").stdout)["drives"]
        assert (
            "remove-minio-files"
            in server.storectl("drive", "retire", drive["path"], "--yes").stderr
        )
    keys = {
        "STORECTL_ROOT_ACCESS_KEY": server.access_key,
        "STORECTL_ROOT_SECRET_KEY": server.secret_key,
    }
    plain = run_forked(("node", "start", f"{tmp_path}/data/.storectl"), os.environ | keys)
    assert (plain.returncode, "only in MinIO's files" in plain.stderr) == (3, True)
    salvage = run_forked(
        ("salvage", "--drives", drive["path"], "--to", f"{tmp_path}/out"), os.environ
    )
    assert salvage.returncode == 1
    assert "only in MinIO's files" in (tmp_path / "out/manifest.jsonl").read_text()


def test_files_that_were_deleted_by_hand_can_be_given_up(tmp_path):
    server = server_on_plain_files(tmp_path)
    with server.serving("MinioImported"):
        server.ask("PUT", "/files/own", b"own")
    for name in ".minio.sys", "files":
        shutil.rmtree(tmp_path / "data" / name)
    refusal = server.refusal()
    assert "rename" not in refusal
    with server.serving(**advised_variable(refusal)):
        assert "--accept-missing=3" in server.remove_minio("--yes", "--accept-loss").stderr
        server.remove_minio("--yes", "--accept-loss", "--accept-missing=3").check_returncode()
    with server.serving():
        assert [server.ask("GET", f"/files/{key}")[0] for key in ("own", "parts")] == [200, 500]


def test_a_copy_that_the_move_has_overtaken_says_what_it_lacks(tmp_path):
    server = server_on("single", tmp_path)
    unswept, swept = (ImportingServer([tmp_path / name / "data"]) for name in ("unswept", "swept"))

    def copy_all_but_buckets(copy):
        for name in ".minio.sys", ".storectl":
            with suppress(shutil.Error):  # for sockets, and files that vanish
                shutil.copytree(server.drives[0] / name, copy.drives[0] / name)

    server.pause_before_import()
    with server.serving():
        copy_all_but_buckets(unswept)
        server.storectl("heal", "resume").check_returncode()
        block_until(lambda: "MinioFilesRemain" in server.log.read_text())
        copy_all_but_buckets(swept)
        assert "backup" in server.remove_minio().stdout
    with unswept.serving():
        assert "objects are absent" in unswept.warnings()
    with swept.serving("MinioFilesRemain"):
        assert "the restored copy lacks MinIO's files" in swept.warnings()
        assert "no longer have this version" in swept.log.read_text()
        assert swept.ask("GET", "/plain/described")[0] == 500


def test_a_copy_that_lacks_the_shards_of_a_moved_version_keeps_it_and_its_original(tmp_path):
    server = server_on_plain_files(tmp_path)
    moving, ended = (ImportingServer([tmp_path / name / "data"]) for name in ("moving", "ended"))
    for copy in moving, ended:
        shutil.copytree(server.drives[0], copy.drives[0])

    def copy_store_without_shards(copy):
        source, target = (store.drives[0] / ".storectl" for store in (server, copy))
        with suppress(shutil.Error):  # for sockets, and files that vanish
            shutil.copytree(source, target, ignore=shutil.ignore_patterns("*.0"))

    with ThreadPoolExecutor() as pool, server.serving("MinioFilesRemain"):
        server.storectl("heal", "pause").check_returncode()
        removal = pool.submit(server.remove_minio, "--yes")
        block_until(lambda: "are being moved" in server.warnings())
        (tmp_path / "data/files/late").write_text("This stalls the move.")
        server.storectl("heal", "resume").check_returncode()
        block_until(lambda: "MinioImportStalled" in server.log.read_text())
        removal.result()
        copy_store_without_shards(moving)
        server.remove_minio("--yes", "--accept-missing=1").check_returncode()
        copy_store_without_shards(ended)
    for copy, event in (moving, "MinioImportStalled"), (ended, "MinioFilesRemoved"):
        with copy.serving():
            assert copy.ask("GET", "/files/parts")[0] >= 500
            block_until(lambda log=copy.log, event=event: event in log.read_text())
            assert "1 objects or parts cannot be read" in copy.warnings()
            (report,) = copy.drives[0].rglob("missing-objects.jsonl")
            assert json.loads(report.read_text())["key"] == "parts"
            original = (copy.drives[0] / "files/parts").read_bytes()
            assert copy.ask("PUT", "/files/parts", original)[0] == 200
            assert copy.ask("GET", "/files/parts") == (200, bytes(5 << 20))


def test_a_key_whose_metadata_has_decayed_is_removed_only_with_consent(tmp_path):
    server = server_on("single", tmp_path)
    with server.serving("MinioImported"):
        (tmp_path / "data/plain/described/xl.meta").write_bytes(b"decayed")
        refusal = server.remove_minio("--yes", "--accept-loss").stderr
        assert list(tmp_path.glob("data/plain/described/*/part.1"))
        consent = re.search(r"--accept-missing=\d+", refusal)[0]
        server.remove_minio("--yes", "--accept-loss", consent).check_returncode()
    assert server.minio_files() == {}


def test_an_interrupted_removal_goes_on_by_itself(tmp_path):
    server = server_on("single", tmp_path)
    (obstacle := tmp_path / "data/.minio.sys.removed").touch()
    with server.serving():
        before = server.minio_files()
        assert server.remove_minio("--dry-run").returncode == 0
        assert server.remove_minio().returncode == 2
        assert server.minio_files() == before
        assert server.remove_minio("--yes").returncode == 1
    obstacle.unlink()
    with server.serving("MinioFilesRemoved"):
        assert server.minio_files() == {}
    with server.serving():
        assert "MinioImport" not in server.log.read_text()
        server.remove_minio().check_returncode()


def test_the_files_of_an_absent_disk_are_not_left_behind_unnoticed(tmp_path):
    server = server_on("erasure", tmp_path)
    last = server.drives[-1]
    with server.serving("MinioFilesRemain"):
        pass
    away = last.rename(tmp_path / "away")
    last.mkdir()
    with server.serving():
        assert "out of service" in server.remove_minio("--yes").stderr
        away.rename(last)
        block_until(lambda: "restart the node" in server.remove_minio("--dry-run").stderr)
    with server.serving():
        server.remove_minio("--yes").check_returncode()
        assert not list(tmp_path.rglob("xl.meta"))
        (last / ".minio.sys").mkdir()  # as on a disk that returns after its replacement
        repeated = server.remove_minio("--yes")
        assert (repeated.returncode, str(last) in repeated.stderr) == (1, True)
    refusal = server.refusal()
    assert ("needs none of" in refusal, "rename" in refusal) == (True, False)


def test_data_that_has_lost_its_metadata_is_not_removed(tmp_path):
    server = server_on("single", tmp_path)
    (tmp_path / "data/plain/described/xl.meta").unlink()
    with server.serving():
        server.remove_minio("--yes").check_returncode()
    assert [path.name for path in server.minio_files() if path.is_file()] == ["part.1"]


def test_nothing_is_removed_from_a_volume_that_was_not_imported(tmp_path):
    server, other = server_on_plain_files(tmp_path), server_on_plain_files(tmp_path / "other")
    before = other.minio_files()
    with server.serving():
        assert "name exactly" in server.remove_minio(str(other.drives[0]), "--yes").stderr
    assert other.minio_files() == before


def test_a_file_that_came_after_the_consent_is_not_removed(tmp_path):
    server = server_on_plain_files(tmp_path)
    with ThreadPoolExecutor() as threads, server.serving("MinioImported"):
        server.storectl("heal", "pause").check_returncode()
        removal = threads.submit(server.remove_minio, "--yes")
        block_until(lambda: "are being moved" in server.warnings())
        (late := tmp_path / "data/files/late").write_text("the only copy")
        os.utime(late, (0, 0))
        server.storectl("heal", "resume").check_returncode()
        assert "files/late" in removal.result().stdout
        assert "--accept-missing=1" in server.remove_minio("--yes").stderr
    assert late.exists()
