"""`storectl server` on sample volumes of MinIO. tests/interop/test_switching_in_place.py has the real program."""

import json
import os
import re
import shutil
import signal
import time
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import httpx2
import pytest

from cli.s3_client import S3Refusal, send_s3
from cli.serve.directories import launch_in
from cluster.base.errors import ConfigError
from tests.support.e2e.moves import mounted
from tests.support.migrate.stores import connect
from tests.support.migrate.volumes import (
    contents,
    expected_contents,
    flip_byte,
    unpack_sample,
    write_file_mode,
)
from tests.support.minio.importing import ImportingServer
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
LAST_STEP = "checking that it has stopped"


def server_on(sample, directory):
    server = ImportingServer(unpack_sample(sample, directory))
    date_last_use(server, -3600)
    return server


def date_last_use(server, seconds_from_now):
    """A time in the future makes an import wait for 17 seconds at its last step."""
    for drive in server.drives:
        for name in (".minio.sys", ".minio.sys/tmp"):
            os.utime(drive / name, (0, time.time() + seconds_from_now))


@contextmanager
def worker_paused_at(text, server, process):
    server.wait_for(text, process)
    workers = []

    def find_worker():
        for thread in Path(f"/proc/{process.pid}/task").iterdir():
            with suppress(OSError):
                for child in (thread / "children").read_text().split():
                    if "import-worker" in Path(f"/proc/{child}/cmdline").read_text():
                        workers.append(int(child))
        return workers

    block_until(find_worker)
    os.kill(workers[0], signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(workers[0], signal.SIGCONT)


def advised_variable(log):
    return dict(re.findall(r"set (STORECTL_\w+)=(\w+)", log))


def test_clients_wait_for_the_complete_import_and_a_restart_undoes_nothing(tmp_path):
    server = server_on("single", tmp_path)
    (data,) = server.drives
    date_last_use(server, 3600)
    with server.started() as process, worker_paused_at(LAST_STEP, server, process):
        assert httpx2.get(f"{server.endpoint}/minio/health/live").status_code == 200
        assert httpx2.get(f"{server.endpoint}/minio/health/ready").status_code == 503
        with pytest.raises(S3Refusal, match="ServiceUnavailable"):
            send_s3(data / ".storectl/storectl-state", "DELETE", "plain", "empty")
        assert server.storectl("user", "add", "early").returncode == 6
        status = json.loads(server.storectl("cluster", "status", "--json").stdout)
        assert f"{server.imported_keys():.0f} keys are done" in status["warnings"][0]

    date_last_use(server, -3600)
    before = server.minio_files()
    with server.serving("MinioImportProgress", MINIO_DEFAULT_BUCKETS="versioned:public"):
        while (early := server.ask("GET", "/plain/SHA1", key="bob"))[0] == 503:
            pass
        assert early == (200, b"summed")
        with closing(connect(server)) as s3:
            assert contents(s3) == expected_contents(tmp_path)
        assert server.ask("PUT", "/plain/SHA1", b"newer")[0] == 200
        assert [server.ask("DELETE", path)[0] for path in ("/empty", "/plain/parts")] == [204, 204]
    with server.serving():
        assert "MinioImportProgress" not in server.log.read_text()
        assert server.ask("GET", "/plain/SHA1") == (200, b"newer")
        assert [server.ask("GET", path)[0] for path in ("/empty", "/plain/parts")] == [404, 404]
        for options in ["--accept-loss"], ["--accept-missing=1"]:
            assert "--accept-missing=2" in server.remove_minio("--yes", *options).stderr
        assert server.minio_files() == before
        done = server.remove_minio("--yes", "--accept-missing=2")
        assert "note (2): The store does not have" in done.stdout, done.stderr
        assert server.minio_files() == {}


@pytest.mark.long
def test_gaps_stop_the_start_and_the_removal_until_they_are_accepted(tmp_path):
    server = server_on("gaps", tmp_path)
    log = server.refusal()
    assert "gaps/encrypted" in log
    with server.serving(**advised_variable(log)):
        assert server.ask("GET", "/gaps/readable") == (200, b"readable")
    (notes := tmp_path / "data/gaps/notes.txt").write_text("MinIO never served this file")
    with server.serving():
        assert "--accept-loss" in server.remove_minio("--yes").stderr
        server.remove_minio("--yes", "--accept-loss").check_returncode()
    assert server.minio_files().keys() == {notes, notes.parent}


@pytest.mark.long
def test_damaged_data_is_a_gap(tmp_path):
    server = server_on("single", tmp_path)
    (part,) = tmp_path.glob("data/plain/described/*/part.1")
    part.write_bytes(part.read_bytes()[:-9] + bytes(9))
    assert advised_variable(server.refusal()) == {"STORECTL_IMPORT_ACCEPTED_GAPS": "1"}
    with server.serving(STORECTL_IMPORT_ACCEPTED_GAPS="1"):
        assert server.ask("GET", "/plain/described")[0] == 404


@pytest.mark.long
def test_a_client_that_has_waited_for_long_gets_503_and_a_signal_stops_the_import(tmp_path):
    server = server_on("single", tmp_path)
    with server.started() as process, worker_paused_at("MinioImportProgress", server, process):
        assert httpx2.get(f"{server.endpoint}/plain/described", timeout=60).status_code == 503
        process.send_signal(signal.SIGTERM)
        assert process.wait(60) == 0


@pytest.mark.long
def test_nothing_is_imported_again_after_the_loss_of_the_record(tmp_path):
    server = server_on("single", tmp_path)
    with server.serving():
        server.ask("DELETE", "/plain/parts")
    (tmp_path / "data/.storectl/import.json").write_bytes(bytes(99))
    with server.serving(**advised_variable(server.refusal())):
        assert server.ask("GET", "/plain/parts")[0] == 404


@pytest.mark.long
def test_nothing_is_imported_again_after_the_loss_of_the_first_disk(tmp_path):
    server = server_on("erasure", tmp_path)
    with server.serving():
        server.ask("DELETE", "/plain/parts")
    shutil.rmtree(server.drives[0])
    server.drives[0].mkdir()
    with server.serving():
        assert server.ask("GET", "/plain/parts")[0] == 404
        assert server.ask("GET", "/plain/SHA1") == (200, b"summed")


@pytest.mark.long
def test_an_interrupted_removal_is_continued_unless_minio_has_run(tmp_path):
    server = server_on("single", tmp_path)
    (obstacle := tmp_path / "data/.minio.sys.removed").touch()
    with server.serving():
        before = server.minio_files()
        assert server.remove_minio("--dry-run").returncode == 0
        assert server.remove_minio().returncode == 2
        assert server.minio_files() == before
        assert server.remove_minio("--yes").returncode == 1
    assert not (tmp_path / "data/plain").exists()
    obstacle.unlink()
    with server.serving():
        temporary = tmp_path / "data/.minio.sys/tmp"
        last_use = temporary.stat().st_mtime_ns
        temporary.touch()
        assert "has changed" in server.remove_minio("--yes").stderr
        os.utime(temporary, ns=(0, last_use))
        server.remove_minio().check_returncode()
    assert server.minio_files() == {}
    with server.serving(), closing(connect(server)) as s3:
        assert contents(s3) == expected_contents(tmp_path)


@pytest.mark.long
def test_a_damaged_copy_prevents_the_removal(tmp_path):
    server = server_on("single", tmp_path)
    with server.serving():
        before, drive = server.minio_files(), tmp_path / "data/.storectl/storectl-drive"
        (shard,) = (one for one in drive.rglob("*") if one.stat().st_size >> 16 == 80)  # of 5 MiB
        shard.write_bytes(bytes(shard.stat().st_size))
        assert "plain/parts" in server.remove_minio("--yes", "--accept-loss").stdout
        assert server.minio_files() == before


@pytest.mark.long
def test_space_is_checked_before_anything_is_copied(tmp_path):
    for name in (".minio.sys", "bucket"):
        (tmp_path / "data" / name).mkdir(parents=True)
    plain_files = {"version": "1", "format": "fs", "id": "an-id", "fs": {"version": "2"}}
    (tmp_path / "data/.minio.sys/format.json").write_text(json.dumps(plain_files))
    with (tmp_path / "data/bucket/sparse").open("wb") as file:
        file.truncate(shutil.disk_usage(tmp_path).total)
    server = ImportingServer([tmp_path / "data"])
    assert "Nothing was copied" in server.refusal()
    assert "among MinIO's buckets" in server.refusal(STORECTL_NODE_STATE=f"{tmp_path}/data/keys")
    os.truncate(tmp_path / "data/bucket/sparse", 3)
    os.utime(tmp_path / "data/.minio.sys", (0, 0))
    with server.serving():
        server.remove_minio("--yes").check_returncode()
        assert server.minio_files() == {}
        assert server.ask("GET", "/bucket/sparse") == (200, bytes(3))


def server_on_plain_files(directory):
    write_file_mode(directory / "data")
    os.utime(directory / "data/.minio.sys", (0, 0))
    return ImportingServer([directory / "data"])


@pytest.mark.long
def test_a_policy_gap_is_found_before_copying_and_the_diagnostics_policy_is_not_a_gap(tmp_path):
    server = server_on_plain_files(tmp_path)
    for name, content in {
        "users/ann/identity.json": {"credentials": {"accessKey": "ann", "secretKey": "ann-secret"}},
        "policies/heals/policy.json": {
            "Statement": [{"Effect": "Allow", "Action": ["admin:Heal"]}]
        },
        "policydb/users/ann.json": {"policy": "diagnostics,heals"},
    }.items():
        (path := tmp_path / "data/.minio.sys/config/iam" / name).parent.mkdir(parents=True)
        path.write_text(json.dumps(content))
    os.utime(tmp_path / "data/.minio.sys", (0, 0))
    assert advised_variable(server.refusal()) == {"STORECTL_IMPORT_ACCEPTED_GAPS": "1"}
    assert not (tmp_path / "data/.storectl/import.json").exists()
    with server.serving(STORECTL_IMPORT_ACCEPTED_GAPS="1"):
        assert "admin:Profiling" in server.log.read_text()


@pytest.mark.long
def test_corruption_of_an_original_is_not_attributed_to_its_copy(tmp_path):
    server = server_on("single", tmp_path)
    with server.serving():
        flip_byte(next(tmp_path.glob("data/plain/described/*/part.1")), 1000)
        done = server.remove_minio("--dry-run")
        assert (done.returncode, "its original cannot" in done.stdout) == (0, True)


@pytest.mark.long
def test_data_that_has_lost_its_metadata_is_not_removed(tmp_path):
    server = server_on("single", tmp_path)
    (tmp_path / "data/plain/described/xl.meta").unlink()
    with server.serving():
        server.remove_minio("--yes").check_returncode()
    assert [one.name for one in server.minio_files() if one.is_file()] == ["part.1"]


@pytest.mark.long
def test_nothing_is_removed_from_a_volume_that_was_not_imported(tmp_path):
    server, other = server_on_plain_files(tmp_path), server_on_plain_files(tmp_path / "other")
    (other.drives[0] / ".minio.sys/format.json").write_text("of an unknown release")
    before = other.minio_files()
    with server.serving():
        assert "has no record" in server.remove_minio(str(other.drives[0]), "--yes").stderr
    assert other.minio_files() == before


@pytest.mark.long
def test_a_plain_file_that_came_after_the_verification_is_not_removed(tmp_path):
    server = server_on_plain_files(tmp_path)
    (obstacle := tmp_path / "data/.minio.sys.removed").touch()
    with server.serving():
        assert server.remove_minio("--yes").returncode == 1
        obstacle.unlink()
        (tmp_path / "data/files").mkdir()
        (late := tmp_path / "data/files/late").write_text("the only copy")
        assert "--accept-loss" in server.remove_minio("--yes").stderr
    assert late.exists()


@pytest.mark.long
def test_a_link_in_the_place_of_the_report_is_not_followed(tmp_path):
    server = server_on_plain_files(tmp_path)
    (outside := tmp_path / "outside").write_text("kept")
    (tmp_path / "data/.storectl").mkdir()
    (tmp_path / "data/.storectl/import-report.jsonl").symlink_to(outside)
    with server.serving():
        assert outside.read_text() == "kept"


@pytest.mark.long
def test_restrictions_in_the_stored_configuration_are_gaps(tmp_path):
    server = server_on_plain_files(tmp_path)
    stored = {
        "api": {"_": [{"key": "root_access", "value": "off"}]},
        "policy_plugin": {"_": [{"key": "url", "value": "http://opa"}]},
    }
    (tmp_path / "data/.minio.sys/config").mkdir()
    (tmp_path / "data/.minio.sys/config/config.json").write_text(json.dumps(stored))
    os.utime(tmp_path / "data/.minio.sys", (0, 0))
    with server.serving(STORECTL_IMPORT_ACCEPTED_GAPS="2"):
        block_until(lambda: "gaps=2" in server.log.read_text())


@pytest.mark.long
@pytest.mark.mounts
def test_no_empty_store_replaces_imported_volumes_that_are_not_mounted(tmp_path):
    home = {"XDG_STATE_HOME": str(tmp_path / "home")}
    with mounted(tmp_path / "data", 128), mounted(tmp_path / "second", 128):
        server = server_on_plain_files(tmp_path)
        server.drives.append(tmp_path / "second")
        with server.serving(**home):
            block_until(lambda: any(tmp_path.glob("home/storectl/*/node.json")))
    with server.started(**home) as process:
        block_until(lambda: process.poll() or " listening " in server.log.read_text())
    assert "Mount the disks" in server.log.read_text()


def test_a_store_that_an_older_version_has_formed_does_not_hide_the_imported_one(tmp_path):
    for home in tmp_path, tmp_path / ".storectl":
        (home / "storectl-drive").mkdir(parents=True)
    with pytest.raises(ConfigError, match="two stores"):
        launch_in([str(tmp_path)], imports=True)
