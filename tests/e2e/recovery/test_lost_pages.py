"""What clients and the operator see when pages of the indexes are damaged. `make disks` does this with real sectors."""

import re

import pytest

from cli import exits
from cli.client import send_request
from cluster.admin.api.buckets import ListBucketUsage
from cluster.admin.api.healing import GetRepairStatus
from cluster.admin.api.scrub_verdict import GetScrubVerdict
from cluster.admin.api.snapshots import ListSnapshots
from cluster.admin.api.status import GetClusterStatus
from cluster.engine.local.index_damage.former_indexes import find_former_indexes
from tests.support.disks.index_pages import leaf_with_keys, settle_index
from tests.support.e2e.index_damage import KEYS, ask, damage_leaf, damage_page, fill_and_stop
from tests.support.e2e.node import lose_directory, running_node
from tests.support.e2e.salvage import salvage
from tests.support.tier.processes import run
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def find_unreadable(node):
    answers = {key: ask(node, "GET", key) for key in KEYS}
    return {
        key: (status, body) for key, (status, _, body) in answers.items() if body != key.encode()
    }


def list_keys(node, after=""):
    status, _, page = ask(node, "GET", query=f"marker={after.replace('/', '%2F')}")
    return re.findall("<Key>(.*?)</Key>", page.decode()) if status == 200 else status


@pytest.mark.long
def test_six_drives_with_a_bad_leaf_each_serve_everything_and_heal(tmp_path):
    with running_node(tmp_path, drives=6) as node:
        fill_and_stop(node)
        for number in range(1, 7):
            damage_leaf(node.drive(number), number / 7)
        node.start()
        assert list_keys(node) == KEYS
        assert not find_unreadable(node)
        run(node, "scrub", "start", "--wait")
        run(node, "heal", "status", "--wait")
        assert send_request(node.state, GetScrubVerdict()).outcome == "intact"
        drives = send_request(node.state, GetClusterStatus()).drives
        assert {(one.state, one.lost_ranges, one.disk_errors.checksum) for one in drives} == {
            ("active", 0, 1)
        }
        assert "DriveTakenOut" not in node.log.read_text()


@pytest.mark.long
def test_the_old_index_is_kept_until_a_drive_with_a_misplaced_page_is_rebuilt(tmp_path):
    with running_node(tmp_path, drives=3) as node:
        fill_and_stop(node)
        source, target = (leaf_with_keys(node.drive(1), "data/", at) for at in (0.2, 0.6))
        damage_page(node.drive(1), target, source.content)
        node.start()
        assert list_keys(node) == KEYS
        (former,) = block_until(lambda: find_former_indexes(node.drive(1))).values()
        node.wait_logged("IndexRenewed")
        assert "lost or misdirected a write" in node.log.read_text()
        node.kill()
        saved = salvage(tmp_path, [node.drive(1)]).bodies
        assert {key for key in KEYS if key.encode() not in target.content} <= {
            key for _, key, _ in saved
        }
        node.start()
        block_until(lambda: not former.exists())
        assert not find_unreadable(node)


@pytest.mark.long
def test_a_store_of_one_drive_names_what_it_has_lost_until_that_is_given_up(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        fill_and_stop(node)
        (drive,) = tmp_path.glob("drive*")
        damage_leaf(drive)
        node.start()
        failed = find_unreadable(node)
        lost, first = list(failed), KEYS.index(min(failed))
        assert 0 < len(lost) < 15
        assert all(status == 503 and b"heal status" in body for status, body in failed.values())
        assert b"heal status" in ask(node, "PUT", lost[0])[2]
        before, behind = KEYS[:first], KEYS[first + len(lost) :]
        assert list_keys(node) == before
        assert list_keys(node, before[-1]) == 503
        assert list_keys(node, behind[0]) == behind[1:]
        (keys,) = send_request(node.state, GetRepairStatus()).lost_keys
        assert (keys.bucket, keys.start, keys.stop) == ("bucket", f"{before[-1]}\0", behind[0])
        assert "requests for these keys fail" in str(node.status()["warnings"])
        assert "give-up-keys" in node.storectl("heal", "status").stdout
        assert node.storectl("heal", "status", "--wait").returncode == 1
        run(node, "scrub", "start", "--wait", status=exits.FAILED)

        run(node, "snapshot", "create", "bucket")
        run(node, "heal", "give-up-keys", str(drive), "--yes")
        (listed,) = send_request(node.state, ListSnapshots("bucket")).buckets
        assert [snapshot.has_losses for snapshot in listed.snapshots] == [True]
        assert {status for status, _ in find_unreadable(node).values()} == {404}
        assert ask(node, "PUT", lost[0])[0] == 200
        assert list_keys(node) == [*before, lost[0], *behind]
        count = len(KEYS) - len(lost) + 1
        block_until(lambda: send_request(node.state, ListBucketUsage())[0].objects == count)


def test_the_wait_for_repairs_ends_if_all_drives_have_lost_the_same_metadata(tmp_path):
    with running_node(tmp_path, drives=3) as node:
        fill_and_stop(node)
        for number in range(1, 4):
            damage_leaf(node.drive(number))
        node.start()
        assert find_unreadable(node)
        assert "cannot be repaired" in node.storectl("heal", "status", "--wait").stderr


@pytest.mark.long
def test_a_range_that_goes_beyond_the_keys_of_a_bucket_says_so(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        fill_and_stop(node)
        damage_leaf(node.drive(1), 0.999)
        node.start()
        assert KEYS[-1] in find_unreadable(node)
        lost = send_request(node.state, GetRepairStatus()).lost_keys
        assert [one.kind for one in lost] == ["objects", "other"]


@pytest.mark.long
@pytest.mark.parametrize("tree", ["head", "body"])
def test_a_store_of_one_drive_without_its_system_registers_points_to_the_salvage(tmp_path, tree):
    with running_node(tmp_path, drives=1) as node:
        fill_and_stop(node)
        pages = settle_index(node.drive(1))
        first = next(one for one in pages if (one.tree, one.role) == (tree, "leaf"))
        damage_page(node.drive(1), first)
        node.start(wait=False)
        node.wait_logged("IndexPageLost")
        block_until(lambda: "NOT READY" in node.storectl("cluster", "status").stdout)
        status = node.storectl("cluster", "status").stdout
        assert "the index is damaged" in status
        assert "storectl salvage" in status


@pytest.mark.long
def test_giving_up_takes_the_last_copy_when_a_rebuild_lacks_its_quorum(tmp_path):
    with running_node(tmp_path, drives=3) as node:
        fill_and_stop(node)
        damage_leaf(node.drive(1))
        lose_directory(node.drive(2))
        node.start()
        assert find_unreadable(node)
        run(node, "scrub", "start", "--wait", status=exits.UNAVAILABLE)
        give_up = "heal", "give-up-keys", str(node.drive(1)), "--yes"
        assert "--force" in node.storectl(*give_up).stderr  # the missing drive may have newer rows
        node.drive(2).mkdir(exist_ok=True)
        run(node, "drive", "replace", str(node.drive(2)), "--yes", "--no-wait")
        run(node, *give_up)
        run(node, "heal", "status", "--wait")
        assert not find_unreadable(node)


@pytest.mark.long
def test_a_store_recovers_from_a_dead_drive_and_lost_system_registers_on_another(tmp_path):
    with running_node(tmp_path, drives=3) as node:
        fill_and_stop(node)
        damage_leaf(node.drive(1), 0, "\0sbucket/bucket")
        lose_directory(node.drive(2))
        node.start(wait=False)
        node.wait_logged("IndexPageLost")
        give_up = "heal", "give-up-keys", str(node.drive(1)), "--yes"
        block_until(lambda: "--force" in node.storectl(*give_up).stderr)
        run(node, *give_up, "--force")
        node.wait_ready()
        node.drive(2).mkdir(exist_ok=True)
        run(node, "drive", "replace", str(node.drive(2)), "--yes")
        assert not find_unreadable(node)
