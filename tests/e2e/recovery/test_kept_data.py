"""What only snapshots hold survives each way in which a store is copied, rebuilt, recovered or salvaged."""

import contextlib
import json
import shutil

import pytest

from cli import exits
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE
from cluster.node.restored_copy import MISSING_OBJECTS_FILE
from cluster.state.durable_files import write_private
from tests.e2e.recovery.failing_disks import states
from tests.support.drives.bad_sectors import lose_index
from tests.support.e2e.commands import json_output
from tests.support.e2e.kept_data import BUCKET, KEY_NAME, keep_data
from tests.support.e2e.node import running_node
from tests.support.e2e.node_copies import copy_of, fork, running
from tests.support.e2e.salvage import salvage
from tests.support.objects.local_store import noise
from tests.support.s3.versioning import configuration
from tests.support.tier.processes import ask, run
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
NO_GRACE = {"STORECTL_DRIVE_READ_GRACE_SECONDS": "0"}


@pytest.mark.long
def test_salvage_writes_the_objects_of_a_snapshot(tmp_path):
    with running_node(tmp_path / "store", drives=1, is_backed_up=True) as node:
        kept = keep_data(node)
        assert node.stop() == exits.OK
    drives = [node.drive(1)]
    present = salvage(tmp_path, drives)
    assert present.bodies == {}
    assert "--snapshot" in "".join(present.report["warnings"])

    for name in "number-0", "number-1", "number-9":
        options = f"--bucket={BUCKET}", f"--snapshot={name}", f"--state={node.state}"
        salvaged = salvage(tmp_path, drives, *options)
        assert (salvaged.status, salvaged.report["warnings"]) == (exits.OK, [])
        files = (salvaged.root / "objects" / BUCKET).iterdir()
        assert {path.name: path.read_bytes() for path in files} == kept.snapshots[name]
        assert salvaged.report["written"] == len(kept.snapshots[name])

    command = "salvage", f"--drives={node.drive(1)}", f"--to={tmp_path}/unused", "--snapshot=other"
    assert "one --bucket" in run(node, *command, status=exits.USAGE)
    assert "number-9" in run(node, *command, f"--bucket={BUCKET}", status=exits.CONFIG)


@pytest.mark.long
def test_salvage_finds_the_versions_of_a_snapshot_in_all_registers_without_a_quorum(tmp_path):
    with running_node(tmp_path / "store", drives=3, arguments=("--erasure=2+1",)) as node:
        ask(node, "PUT", "/data")
        ask(node, "PUT", "/data", configuration("Enabled"), "versioning")
        versions = {}
        for number in range(40):
            body = noise(100_000 + number)
            versions[ask(node, "PUT", "/data/key", body)[0]["x-amz-version-id"]] = body
        run(node, "snapshot", "create", "data", "before")
        *_, newest = versions
        for version_id in list(versions)[1::2]:
            ask(node, "DELETE", "/data/key", query=f"versionId={version_id}")
        ask(node, "PUT", "/data/key", b"a demand for ransom")
        node.wait_caught_up()
        assert node.stop() == exits.OK
    lose_index(node.drive(2))
    salvaged = salvage(
        tmp_path, [node.drive(1), node.drive(2)], "--bucket=data", "--snapshot=before"
    )
    assert {version_id: body for (*_, version_id), body in salvaged.bodies.items()} == versions
    assert (salvaged.root / "objects/data/key").read_bytes() == versions[newest]


@pytest.mark.long
def test_a_fork_has_the_snapshots(tmp_path):
    with running_node(tmp_path / "original", drives=2) as node:
        kept = keep_data(node)
        parent = node.status()["cluster"]
        assert node.stop() == exits.OK
    copy = copy_of(node, tmp_path / "copy")
    fork(copy, parent)
    with running(copy):
        kept.check(copy)
        kept.remove(copy)


@pytest.mark.long
def test_an_index_is_rebuilt_from_the_journal_before_and_after_its_rewrite(tmp_path):
    with running_node(tmp_path, drives=1, is_backed_up=True, settings=NO_GRACE) as node:
        kept = keep_data(node)
        journal = node.drive(1) / JOURNAL_FILE
        for is_rewritten in False, True:
            if is_rewritten:
                assert node.stop() == exits.OK
                journal.unlink()
                node.start()
                block_until(journal.exists)
            assert node.stop() == exits.OK
            (node.drive(1) / INDEX_FILE).unlink()
            node.start()
            kept.check(node)
        kept.remove(node)
        block_until(lambda: not any(node.drive(1).glob("shards/*/*")), 120)


@contextlib.contextmanager
def restoring_earlier_shards(node, scratch):
    """Restores a live copy that has the shard files from before the block, and all else from after it."""
    backup = scratch / "backup"
    shutil.copytree(node.drive(1) / "shards", scratch / "shards")
    yield
    shutil.copytree(node.root, backup, ignore=shutil.ignore_patterns("*.sock", "shards"))
    (scratch / "shards").rename(backup / "drive1/shards")
    node.kill()
    shutil.rmtree(node.root)
    backup.rename(node.root)
    node.start()


@pytest.mark.long
def test_no_key_falls_back_to_a_version_that_a_spill_register_keeps(tmp_path):
    """Two registers would own its data, which the removal of the snapshot would then collect."""
    with running_node(tmp_path / "volume", drives=1) as node:
        ask(node, "PUT", "/data")
        ask(node, "PUT", "/data", configuration("Enabled"), "versioning")
        first = ask(node, "PUT", "/data/key", noise(70_000))[0]["x-amz-version-id"]
        before = json_output(node, "snapshot", "create", "data")["readable_as"]
        with restoring_earlier_shards(node, tmp_path):
            for _ in range(20):
                ask(node, "PUT", "/data/key", noise(80_000))
            ask(node, "DELETE", "/data/key", query=f"versionId={first}")
        ask(node, "GET", "/data/key", status=(503,))
        assert ask(node, "GET", f"/{before}/key")[1] == noise(70_000)


@pytest.mark.long
def test_a_live_copy_reports_the_kept_data_that_it_lacks_and_falls_back_to_the_rest(tmp_path):
    with running_node(tmp_path / "volume", drives=1, is_backed_up=True) as node:
        kept = keep_data(node)
        ask(node, "PUT", "/data")
        ask(node, "PUT", "/data/replaced", noise(70_000))
        before = json_output(node, "snapshot", "create", "data")["readable_as"]
        with restoring_earlier_shards(node, tmp_path):
            for key in "replaced", "uncopied":
                ask(node, "PUT", f"/data/{key}", noise(80_000))
            run(node, "snapshot", "create", "data", "later")
            ask(node, "DELETE", "/data/uncopied")

        kept.check(node)
        lines = map(json.loads, (node.drive(1) / MISSING_OBJECTS_FILE).read_text().splitlines())
        assert ("uncopied", True) in {(one["key"], one.get("only_in_snapshots")) for one in lines}
        for bucket in "data", before:
            assert ask(node, "GET", f"/{bucket}/replaced")[1] == noise(70_000)


@pytest.mark.long
@pytest.mark.parametrize("lost", [(1, 2), (1, 2, 3)], ids=["renewal", "forced recovery"])
def test_new_indexes_get_the_kept_data(tmp_path, lost):
    with running_node(tmp_path, drives=6, settings=NO_GRACE) as node:
        kept = keep_data(node, with_shards_in_index=len(lost) <= 2)  # the code is 4+2
        node.wait_caught_up()
        node.stop()
        for number in lost:
            lose_index(node.drive(number))
        node.start()
        if len(lost) == 3:
            block_until(lambda: "3 of 6" in node.storectl("cluster", "status").stdout)
            run(node, "cluster", "recover", "--old-members-stopped")
            for number in lost:
                json_output(node, "drive", "replace", str(node.drive(number)), "--yes", "--no-wait")
        block_until(lambda: states(node) == ["active"] * 6, 120)
        node.wait_caught_up()
        kept.check(node)

        # Without two of the other drives, each read needs the renewed ones.
        node.stop()
        for number in 5, 6:
            shutil.rmtree(node.drive(number))
        node.start()
        kept.check(node)


@pytest.mark.long
def test_rotations_keep_the_keys_that_only_snapshots_need(tmp_path):
    passphrase = tmp_path / "passphrase"
    write_private(passphrase, b"a passphrase for the backup")
    with running_node(tmp_path / "store", drives=2, settings=NO_GRACE) as node:
        kept = keep_data(node)
        for number in range(2):
            run(node, "encryption-key", "rotate", KEY_NAME)
            backup = f"--backup={tmp_path}/backup{number}", f"--passphrase-file={passphrase}"
            run(node, "cluster", "rotate", "master-key", "--yes", *backup)
        node.stop()
        node.start()
        kept.check(node)
