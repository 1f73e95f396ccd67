"""A node survives faults of all its small files at once, and of the whole disk of its state directory."""

import contextlib
import re
import time

import pytest

from cluster.admin.api.status import GetClusterStatus
from tests.support.disks.disk import KIB, SECTOR_BYTES
from tests.support.disks.model import DefectKind
from tests.support.disks.store import Shape, running_store
from tests.support.e2e.client import Client
from tests.support.e2e.commands import text_output
from tests.support.waiting import block_until

ON_A_DRIVE = ("format.json", "opened", "whereabouts.json", "node-key")
IN_THE_STATE = (
    "cluster.key", "authority.pem", "node-key.pem", "node.pem", "node.json", "root-credentials.json",
)  # fmt: skip


@pytest.mark.parametrize("fault", ["unreadable", "zeros"])
def test_all_small_files_are_repaired_by_a_scrub_and_by_a_start(tmp_path, fault):
    with running_store(tmp_path, Shape(nodes=3)) as store:
        node, state = store.nodes[0], store.state_disks[0]
        store.bucket.put("key", 300 * KIB)
        store.wait_healthy()

        def damage(disk, names):
            for name in names:
                if fault == "zeros":
                    disk.corrupt(name, 0, bytes(SECTOR_BYTES))
                else:
                    disk.make_unreadable(name)

        def check_reports(disk):
            for name in ON_A_DRIVE:
                node.wait_logged(f"path={disk.path} device={disk.device} kind={kind} place={name} ")
            for name in IN_THE_STATE:
                node.wait_logged(f"StateFileDamaged path={state.path / name} device={state.device}")
            store.bucket.check_all()

        kind = "checksum" if fault == "zeros" else "read"
        damage(store.disks[0], ON_A_DRIVE)
        damage(state, IN_THE_STATE)
        store.scrub()
        check_reports(store.disks[0])
        store.stop()
        damage(store.disks[1], ON_A_DRIVE)
        damage(state, [*IN_THE_STATE, "standing"])
        store.start_cold()
        check_reports(store.disks[1])
        store.wait_healthy()
        store.start_cold()
        assert store.scrub() == 0
        assert not re.findall("StateFileDamaged|CopySuspected|Unusable| bug ", store.log())
        for disk in store.disks[:2]:
            assert all(any((disk.path / name).read_bytes()) for name in ON_A_DRIVE)


def test_a_node_restarts_on_a_full_state_disk_and_survives_a_hung_and_a_dead_one(tmp_path):
    audit = {"STORECTL_AUDIT_FILE": str(tmp_path / "node0/state/audit.log")}
    with running_store(tmp_path, Shape(workers=2, drives=1), settings=audit) as store:
        (node,), (disk,) = store.nodes, store.state_disks

        def warns():
            return any(
                "cannot be written" in one for one in store.admin(GetClusterStatus()).warnings
            )

        def put():
            with contextlib.closing(Client(endpoint, node.access_key, node.secret_key)) as client:
                assert client.ask("PUT", "/disks/key", bytes(300 * KIB))[0] == 200

        store.stop()
        disk.fill()
        node.start(wait=False)
        node.wait_logged("StateFileNotStored")
        node.wait_logged("listening")
        endpoint = re.search(r"endpoint=(\S+)", store.log())[1]
        put()
        block_until(warns)
        disk.free()
        node.wait_ready()
        block_until(lambda: not warns())
        disk.stall(50)  # the watermarks are written every 30 seconds
        put()
        block_until(warns)
        put()
        assert time.monotonic() < disk.control.stall_until
        block_until(lambda: not warns())
        disk.add_defect(DefectKind.UNWRITABLE, 0, disk.size_bytes)
        put()
        block_until(warns)
        put()
        store.stop()
        assert " bug " not in store.log()


def test_a_drive_retires_while_the_state_disk_is_full(tmp_path):
    with running_store(tmp_path, Shape(drives=4)) as store:
        (node,), (disk,) = store.nodes, store.state_disks
        text_output(node, "layout", "code", "2+1", "--yes", "--force")
        record = node.state / "node.json"
        leaving = str(store.disks[-1].path)
        assert leaving in record.read_text()
        disk.fill()
        text_output(node, "drive", "retire", leaving, "--yes")
        node.wait_logged("StateFileNotStored")
        disk.free()
        block_until(lambda: leaving not in record.read_text())
        assert " bug " not in store.log()
