"""Drives and nodes that died are replaced by one command each, and the store is as safe as before."""

import contextlib
import json
import os
import re
import subprocess
import time

import pytest

from cli import exits
from cli.chaos.faults import pretend
from cli.client import send_request
from cluster.admin.api.base import AdminError
from cluster.admin.api.drives import (
    AddDrive,
    GetDrive,
    ListDrives,
    ReadmitDrives,
    ReplaceDrive,
    RetireDrive,
)
from cluster.admin.api.healing import StartScrub
from cluster.admin.api.nodes import SetMaintenance
from tests.support.e2e.client import client_of
from tests.support.e2e.cluster import is_ready, running_cluster
from tests.support.e2e.commands import id_of, json_output, refused
from tests.support.e2e.filling import body_of, fill_small_drives
from tests.support.e2e.moves import wait_until
from tests.support.e2e.node import NodeProcess, lose_directory, running_node
from tests.support.e2e.shard_damage import damage
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
SIZES = {
    f"key{number}": size for number, size in enumerate((10, 5000, 70_000, 300_000, 5_000_000) * 3)
}


def write(node):
    with client_of(node) as client:
        assert client.ask("PUT", "/kept")[0] == 200
        for key, size in SIZES.items():
            assert client.ask("PUT", f"/kept/{key}", body_of(key, size))[0] == 200


def check(node):
    """Reads and verifies all objects."""
    with client_of(node) as client:
        for key, size in SIZES.items():
            status, _, body = client.ask("GET", f"/kept/{key}")
            assert (status, body) == (200, body_of(key, size)), key


def pull(node, number, *, put_in):
    """Replaces a disk with an empty one."""
    lose_directory(node.drive(number))
    if put_in:
        node.drive(number).mkdir()


def replace(node, *named):
    answer = node.storectl("drive", "replace", *named, "--yes", timeout=180)
    assert answer.returncode == exits.OK, answer.stderr
    assert "the new drive has all its data" in answer.stdout


@pytest.mark.long
def test_two_drives_of_one_node_are_replaced_and_two_others_may_be_lost(tmp_path):
    with running_node(tmp_path) as node:
        write(node)
        status, why = refused(node, "drive", "replace", str(node.drive(1)), "--yes")
        assert (status, "drive retire" in why) == (exits.CONFIG, True)
        for pair in ((1, 2), (3, 4)):
            for number in pair:
                pull(node, number, put_in=True)
            check(node)
            for number in pair:
                replace(node, str(node.drive(number)))
        check(node)
        rows = json_output(node, "drive", "list")
        assert [(row["set"], row["state"], row["is_complete"]) for row in rows] == [
            (0, "active", True) for _ in range(6)
        ]
        assert node.stop() == 0
        assert " bug " not in node.log.read_text()
        node.start()
        check(node)


@pytest.mark.long
def test_the_path_of_an_unnamed_drive_is_formatted_only_on_request(tmp_path):
    with running_node(tmp_path, drives=3) as node:
        assert node.stop() == 0
        pull(node, 3, put_in=True)
        node.drives = 2
        node.start()
        status, why = refused(node, "drive", "replace", str(node.drive(3)), "--yes")
        assert (status, "has no path for it" in " ".join(why.split())) == (exits.CONFIG, True)
        assert not any(node.drive(3).iterdir())
        replace(node, str(node.drive(3)), str(node.drive(3)))


def kill_until_whole(node):
    """Kills the process repeatedly while drives are filled. Each run is longer, so that the work finishes."""
    for life in (0.1, 0.3, 0.9):
        time.sleep(life)
        node.kill()
        node.start()
    block_until(
        lambda: all(
            row["is_complete"] for row in json_output(node, "drive", "list") if row["votes"]
        )
    )


@pytest.mark.long
def test_a_replacement_and_a_move_survive_kills_at_any_moment(tmp_path):
    with running_node(tmp_path) as node:
        write(node)
        pull(node, 1, put_in=True)
        json_output(node, "drive", "replace", str(node.drive(1)), "--yes", "--force", "--no-wait")
        kill_until_whole(node)
        json_output(node, "heal", "pause")  # so that the move does not end between the commands
        node.drive(7).mkdir()
        json_output(node, "drive", "add", str(node.drive(7)), "--yes", "--force")
        spare = node.storectl("scrub", "start", str(node.drive(7)), "--wait")
        assert "holds no objects, so it has no data to verify" in spare.stderr
        begun, again = (
            json_output(node, "drive", "retire", str(node.drive(2)), "--yes", "--no-wait")
            for _ in range(2)
        )
        assert (
            begun[0]["old"]["drive"] == again[0]["old"]["drive"]
        )  # repeating the command continues the same replacement
        json_output(node, "heal", "resume")
        kill_until_whole(node)
        old = str(node.drive(2))  # the restarted node knows it, and no set has it
        block_until(
            lambda: all(
                r["set"] is None for r in json_output(node, "drive", "list") if r["path"] == old
            )
        )
        for number in (3, 4):  # now the shards of the new drives are needed
            pull(node, number, put_in=False)
        check(node)


@pytest.mark.long
@pytest.mark.mounts
def test_a_full_store_heals(tmp_path):
    node = NodeProcess(tmp_path, 6, "AKFULL", "a-secret-for-the-full-drives", (), {})
    with contextlib.ExitStack() as stack:

        def mount(number):
            directory = node.drive(number)
            directory.mkdir(exist_ok=True)
            subprocess.run(
                ["mount", "-t", "tmpfs", "-o", "size=24m", "tmpfs", directory], check=True
            )

        def unmount(number):
            subprocess.run(["umount", "-l", node.drive(number)], check=True)

        for number in range(1, 7):
            mount(number)
            stack.callback(unmount, number)
        node.start()
        stack.callback(lambda: node.process and node.kill())
        with client_of(node) as client:
            assert client.ask("PUT", "/full")[0] == 200
            stored = fill_small_drives(node, client, 300_000)
        assert len(stored) > 50
        for number in (1, 2):
            unmount(number)
            mount(number)
            block_until(
                lambda: any(row["state"] == "missing" for row in json_output(node, "drive", "list"))
            )
            replace(node, str(node.drive(number)))
        with client_of(node) as client:
            for n in stored:
                assert client.ask("GET", f"/full/{n}")[2] == body_of(str(n), 300_000)
        block_until(lambda: json_output(node, "heal", "status")["missing_shards"] == 0, 60)


@pytest.mark.long
def test_the_command_does_not_wait_for_ever_for_an_object_that_is_beyond_repair(tmp_path):
    with running_node(tmp_path, drives=3) as node:
        with client_of(node) as client:
            assert client.ask("PUT", "/bucket")[0] == 200
            assert client.ask("PUT", "/bucket/lost", bytes(1 << 20))[0] == 200
        damage(node, ["/bucket/lost"], 2)
        pull(node, 1, put_in=True)
        status, why = refused(node, "drive", "replace", "--yes")
        assert (status, "cannot be repaired" in why) == (exits.FAILED, True)
        with client_of(node) as client:
            assert client.ask("DELETE", "/bucket/lost")[0] == 204
        block_until(lambda: all(row["is_complete"] for row in json_output(node, "drive", "list")))


@pytest.mark.long
def test_a_node_keeps_a_drive_that_can_record_a_retirement(tmp_path):
    with running_cluster(tmp_path, nodes=4, drives=2, erasure="2+1") as cluster:
        asked, *_, owner = cluster.nodes
        first, second = (json_output(owner, "drive", "info", str(owner.drive(n))) for n in (1, 2))

        def check_refused(drive):
            status, why = refused(asked, "drive", "retire", drive["drive"], "--yes", "--force")
            assert status == exits.CONFIG
            assert f"storectl node retire {drive['node_name']}" in why

        lose_directory(owner.drive(2))
        block_until(lambda: state_of(asked, second["drive"]) == "missing")
        check_refused(first)
        json_output(asked, "drive", "retire", second["drive"], "--yes", "--no-wait")
        check_refused(first)
        owner.kill()
        block_until(lambda: state_of(asked, first["drive"]) != "active")
        check_refused(first)
        json_output(asked, "node", "retire", first["node_name"], "--yes", "--no-wait")


def replace_on(host, old, **options):
    """Replaces a drive with a new directory of `host`, and returns the id of the new drive."""
    directory = host.root / "new"
    directory.mkdir()
    request = ReplaceDrive(old, str(directory), node=str(id_of(host)), force=True, **options)
    return send_request(host.state, request).drive


@pytest.mark.long
def test_the_replaced_only_drive_of_a_node_does_not_rejoin_after_a_restart(tmp_path):
    with running_cluster(tmp_path, nodes=4, drives=1, erasure="2+1") as cluster:
        *_, host, owner = cluster.nodes
        old = json_output(owner, "drive", "info", str(owner.drive(1)))["drive"]
        replace_on(host, old)
        wait_until(owner, lambda: send_request(owner.state, GetDrive(old)).set is None)
        wait_until(owner, lambda: state_of(owner, old) != "leaving")
        json_output(owner, "layout", "apply", "--yes")  # the layout forgets the removed drives
        owner.kill()
        owner.start()
        assert send_request(owner.state, GetDrive(old)).is_retiring


@pytest.mark.long
def test_the_dead_only_drives_of_two_nodes_are_rebuilt_on_other_nodes(tmp_path):
    with running_cluster(tmp_path, nodes=5, drives=1, erasure="2+2") as cluster:
        asked, owners = cluster.nodes[0], cluster.nodes[3:]
        old = [json_output(node, "drive", "info", str(node.drive(1)))["drive"] for node in owners]
        json_output(asked, "heal", "pause")  # so that the new nodes take nothing over by themselves
        token = cluster.token(0, "--uses=2")
        hosts = [cluster.join(tmp_path / f"node{number}", 1, token) for number in (5, 6)]
        cluster.wait_connected()
        for owner in owners:
            lose_directory(owner.drive(1))
        block_until(
            lambda: {state_of(host, drive) for host in hosts for drive in old} == {"missing"}
        )
        # Once the first replacement changes the layout, the store may be unable to show that the second is harmless.
        new = [
            replace_on(host, drive, accept_data_loss=True)
            for host, drive in zip(hosts, old, strict=True)
        ]
        json_output(asked, "heal", "resume")
        wait_until(
            asked,
            lambda: all(send_request(asked.state, GetDrive(drive)).is_complete for drive in new),
        )


def operate_on_another_node(asked, owner):
    """Requests about the drives of `owner` go to `asked`, which forwards them."""
    name, path = str(id_of(owner)), str(owner.drive(2))
    drive = json_output(asked, "drive", "info", path)
    assert (drive["node"], drive["state"]) == (int(name), "active")
    before = {row.drive: row.scrub.begun_ms for row in send_request(asked.state, ListDrives())}
    json_output(asked, "scrub", "start", path)

    def find_scrubbed():
        rows = send_request(asked.state, ListDrives())
        return [
            row.path
            for row in rows
            if row.scrub.progress == 1 and row.scrub.begun_ms != before[row.drive]
        ]

    block_until(find_scrubbed)
    assert find_scrubbed() == [path]

    pretend(owner.state, drive["drive"], "errors")
    with client_of(asked) as client:
        block_until(
            lambda: client.ask("PUT", "/kept/x", b"x") and state_of(asked, path) == "faulty"
        )
    (refusal,) = send_request(asked.state, ReadmitDrives((path,)))
    assert refusal.outcome in {"refused", "pending"}
    pretend(owner.state, drive["drive"], "none")
    outcomes = send_request(asked.state, ReadmitDrives((path, str(asked.drive(1)))))
    assert [(row.path, row.reason) for row in outcomes] == [(path, ""), (str(asked.drive(1)), "")]
    assert state_of(asked, path) == "active"

    with pytest.raises(AdminError, match=r"^node .*of this node already") as caught:
        send_request(asked.state, AddDrive(path, node=name))
    assert caught.value.status == 400
    json_output(asked, "heal", "pause")  # so that the new drive receives no data
    owner.drive(3).mkdir()
    spare = send_request(asked.state, AddDrive(str(owner.drive(3)), node=name)).drive
    for node in (asked, owner):
        assert send_request(node.state, GetDrive(spare)).node == int(name)
    # A pause stops only the copying, so the drive may have been given a position already.
    assert send_request(asked.state, RetireDrive(spare)).old.drive == spare
    json_output(asked, "heal", "resume")

    def is_listed(node):
        return spare in {row.drive for row in send_request(node.state, ListDrives())}

    block_until(lambda: not is_listed(asked) and not is_listed(owner))

    assert send_request(asked.state, SetMaintenance("on", force=True, node=name)).ok
    assert not is_ready(owner)
    assert send_request(asked.state, SetMaintenance("off", node=name)).maintenance == "off"
    owner.wait_logged(f'action=admin:AddDrive caller="local:uid={os.geteuid()}" via=')


def operate_on_a_node_that_is_down(asked, drive):
    """Checks that operations that need the drive's own node are refused with the name of that node."""
    for request, status in (
        (ReplaceDrive(drive.drive, "/mnt/new"), 503),
        (AddDrive("/mnt/new", node=drive.node_name), 503),
        (StartScrub(drive.drive), 503),
        (ReadmitDrives(node=drive.node_name), 503),
        (ReplaceDrive(drive.drive), 400),  # there is no spare drive
        (GetDrive(drive.path), 404),
    ):
        with pytest.raises(AdminError, match=re.escape(drive.node_name)) as caught:
            send_request(asked.state, request)
        assert caught.value.status == status, caught.value
    (refusal,) = send_request(asked.state, ReadmitDrives((drive.drive,)))
    assert (refusal.outcome, "which is down" in refusal.reason) == ("refused", True)
    assert state_of(asked, drive.drive) == "missing"


def state_of(node, drive):
    return send_request(node.state, GetDrive(drive)).state


@pytest.mark.long
def test_a_drive_and_a_node_of_three_are_replaced(tmp_path):
    with running_cluster(tmp_path) as cluster:
        first, second, third = cluster.nodes
        write(first)
        pull(second, 1, put_in=True)
        replace(first, str(second.drive(1)))  # any node acts on any drive
        operate_on_another_node(first, second)

        dead = id_of(third)
        (drive, _) = (row for row in send_request(first.state, ListDrives()) if row.node == dead)
        third.kill()
        check(first)
        block_until(lambda: any(not row["is_up"] for row in json_output(first, "node", "list")))
        operate_on_a_node_that_is_down(first, drive)
        status, why = refused(first, "node", "retire", str(dead), "--yes")
        assert (status, "machine" in why) == (exits.CONFIG, True), why
        cluster.join(tmp_path / "node3", 2, cluster.token())
        cluster.wait_ready(3)
        block_until(lambda: len(json_output(first, "drive", "list")) == 8)
        reported = first.storectl("node", "retire", str(dead), "--yes", "--no-wait").stdout
        assert re.search(
            r"affected data (can lose|cannot be written)", " ".join(reported.split())
        ), reported
        retired = first.storectl("node", "retire", str(dead), "--yes", "--json", timeout=600)
        assert [one["is_empty"] for one in json.loads(retired.stdout)] == [True], retired.stderr
        json_output(first, "node", "remove", str(dead), "--yes")
        second.kill()
        check(first)
