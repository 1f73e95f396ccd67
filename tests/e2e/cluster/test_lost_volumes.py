"""A node with the cluster secret that returns without volumes is filled again, if that was asked for (ADR 112)."""

import secrets
import shutil
import tempfile
from pathlib import Path

import attrs
import pytest

from cli import exits
from cli.client import send_request
from cluster.admin.api.drives import AddDrive, ListDrives, ReplaceDrive
from cluster.admin.api.nodes import ListNodes
from cluster.admin.api.status import GetClusterStatus
from tests.support.e2e.client import ask
from tests.support.e2e.cluster import free_port
from tests.support.e2e.identical_nodes import identical_nodes, wait_for_one_cluster
from tests.support.e2e.node import NodeProcess
from tests.support.metrics.scraping import Scraper
from tests.support.waiting import block_until, eventually

pytestmark = pytest.mark.e2e
BODY = secrets.token_bytes(300_000)
DRIVES = "drive1", "drive2"
VOLUMES = "state", *DRIVES
SETTING = "STORECTL_NODE_REPLACE_VOLUMES"


@pytest.fixture
def nodes(tmp_path):
    with identical_nodes(tmp_path, 3) as made:
        for node in made:
            node.settings = {**node.settings, SETTING: "mounted"}
        start(*made)
        assert (
            ask(made[0], "PUT", "/bucket")[0] == ask(made[0], "PUT", "/bucket/key", BODY)[0] == 200
        )
        wait_whole(made[0])
        yield made


def start(*nodes):
    for node in nodes:
        node.start(wait=False)
    wait_for_one_cluster(*nodes)


def lose(node, *volumes):
    node.kill()
    for volume in volumes:
        shutil.rmtree(node.root / volume)
        (node.root / volume).mkdir()


def evict(node, *volumes):
    done = node.storectl("node", "maintenance", "on", "--timeout", "100")
    assert done.returncode == 0, done.stderr
    lose(node, *volumes)


def wait_whole(node):
    def is_whole():
        status = send_request(node.state, GetClusterStatus())
        return (len(status.nodes), len(status.drives), status.tolerates.read_nodes) == (3, 6, 1)

    block_until(
        is_whole, describe=lambda: node.storectl("cluster", "status").stdout + node.log.read_text()
    )
    assert ask(node, "GET", "/bucket/key") == (200, BODY)


def use_default(node):
    node.settings = {name: value for name, value in node.settings.items() if name != SETTING}


def refused(node):
    """Starts a node that must exit, and returns its log."""
    node.start(wait=False)
    assert node.wait_stopped() == exits.CONFIG
    return node.log.read_text()


def swap(node, *volumes):
    """Exchanges the volumes of a stopped node with those that were taken out before, or with empty ones."""
    for volume in volumes:
        path = node.root / volume
        spare = node.root / f"{volume}.out"
        spare.mkdir(exist_ok=True)
        taken = path.rename(node.root / "taken")
        spare.rename(path)
        taken.rename(spare)


def wait_warned(node, text):
    block_until(
        lambda: text in str(send_request(node.state, GetClusterStatus()).warnings),
        describe=node.status,
    )


@pytest.mark.long
@pytest.mark.parametrize(
    "losses",
    [
        [VOLUMES, ("state", "drive2")],
        [DRIVES, VOLUMES, ("drive1",)],
    ],
    ids=str,
)
def test_nodes_lose_volumes_in_turn_as_soon_as_they_may_stop(nodes, losses):
    for node, volumes in zip(nodes, losses, strict=False):
        evict(node, *volumes)
        start(node)
    wait_whole(nodes[0])


@pytest.mark.long
def test_one_restored_backup_gives_all_nodes_their_state_without_a_quorum(
    nodes, tmp_path, monkeypatch
):
    monkeypatch.setenv("STORECTL_PASSPHRASE", secrets.token_hex(16))
    first, backup = nodes[0], str(tmp_path / "backup")
    assert first.storectl("cluster", "backup", backup).returncode == 0
    for node in nodes:
        lose(node, "state")
    for node in nodes:
        node.start(wait=False)
        node.wait_logged("storectl cluster restore")
    assert first.storectl("cluster", "restore", backup).returncode == 0
    wait_for_one_cluster(*nodes)
    wait_whole(nodes[2])


@pytest.mark.long
def test_nodes_without_a_quorum_form_no_second_store_and_wait_for_their_disks(nodes):
    first, second, third = nodes
    lose(first, *VOLUMES)
    second.kill()
    for name in DRIVES:
        (second.root / name).rename(second.root / f"{name}.away")
        (second.root / name).mkdir()
    block_until(lambda: not third.status()["has_quorum"])
    for node, reason in (first, "no node can join"), (second, "all drives are empty"):
        node.start(wait=False)
        node.wait_logged(reason)
    for name in DRIVES:
        (second.root / f"{name}.away").rename(second.root / name)
    wait_for_one_cluster(*nodes)
    wait_whole(first)


@pytest.mark.long
def test_the_directory_of_an_unmounted_disk_is_filled_only_on_request(nodes):
    """A link leads to a directory deeper in the file system, as the path of an unmounted disk does."""
    first, _, node = nodes

    def unmount(name):
        (node.root / name).rename(node.root / f"{name}.disk")
        (node.root / name).symlink_to(tempfile.mkdtemp(dir=node.root / "below"))

    (node.root / "below").mkdir()
    node.kill()
    unmount("drive1")
    start(node)
    wait_warned(first, "does not seem to be mounted")
    node.kill()
    for name in "drive2", "state":
        unmount(name)
        node.start(wait=False)
        assert node.wait_stopped() == exits.CONFIG
        assert "does not seem to be mounted" in node.log.read_text()
    assert not [*node.drive(1).iterdir(), *node.drive(2).iterdir()]
    assert len(first.status()["nodes"]) == 3
    node.settings = {
        **node.settings,
        SETTING: "empty",
        "STORECTL_ADMIN_METRICS_PUBLIC": "true",
    }
    node.arguments += ("--admin-listen=127.0.0.1:0",)
    first.storectl("heal", "pause")
    start(node)
    wait_warned(first, "takes its place")
    Scraper(node).has("cluster_replaced_nodes", 1)
    first.storectl("heal", "resume")
    wait_whole(first)


@pytest.mark.long
def test_a_misspelt_path_on_all_nodes_costs_nothing(nodes):
    """The last node to restart finds no member. It must not form a new store with the others."""
    members = {entry["node"] for entry in nodes[0].status()["nodes"]}
    roots = [node.root for node in nodes]
    for node in nodes:
        node.kill()
        node.root = node.root / "misspelt"
        node.root.mkdir()
        if node is not nodes[-1]:
            assert "check the paths" in refused(node)
            assert nodes[-1].storectl("node", "ok-to-stop").returncode != 0
    for node in nodes:
        node.start(wait=False)
        node.wait_logged("JoiningWaits")
    nodes[-1].wait_logged("a new cluster needs all seeds")
    for node, root in zip(nodes, roots, strict=True):
        assert not list(node.root.glob("drive*"))
        node.kill()
        node.root = root
    start(*nodes)
    wait_whole(nodes[0])
    assert {entry["node"] for entry in nodes[0].status()["nodes"]} == members


@pytest.mark.long
def test_by_default_a_new_machine_is_filled_only_as_its_refusal_says(nodes):
    first, second, node = nodes
    lose(node, *VOLUMES)
    use_default(node)
    advice = f"once with {SETTING}=mounted"
    assert advice in refused(node)
    assert advice in refused(node)
    wait_warned(first, advice)
    node.settings = {**node.settings, SETTING: "mounted"}
    start(node)
    wait_whole(first)

    (old,) = (entry["node"] for entry in first.status()["nodes"] if entry["name"] == "node1")
    lose(second, *VOLUMES)
    second.locations = (f"{second.root}/other{{1...2}}",)
    assert "STORECTL_JOIN_TOKEN" in refused(second)
    token = first.storectl("node", "token").stdout.strip()
    second.settings = {**second.settings, "STORECTL_JOIN_TOKEN": token}
    start(second)
    for step in "retire", "remove":
        done = first.storectl("node", step, str(old), "--yes")
        assert done.returncode == 0, done.stderr
    wait_whole(first)


def test_the_setting_is_refused_without_a_cluster_secret(tmp_path):
    node = NodeProcess(tmp_path, 1, "root", secrets.token_hex(20), settings={SETTING: "mounted"})
    node.start(wait=False)
    try:
        block_until(lambda: node.process.poll() or (node.state / "endpoint.json").exists())
        assert node.process.poll() == exits.CONFIG
    finally:
        node.kill()
    assert "node.replace_volumes needs a cluster secret" in node.log.read_text()
    assert not node.state.exists()


def wait_for_votes(node):
    """Waits until six drives vote, of which the new ones lack their shards because repairs are paused."""

    def has_votes():
        drives = send_request(node.state, ListDrives())
        voters = [drive for drive in drives if drive.votes]
        return len(voters) == 6 and not all(drive.is_complete for drive in voters)

    block_until(has_votes, describe=lambda: node.storectl("drive", "list").stdout)


def replace_drive(first, node):
    """Replaces the second drive of a node, and pauses the rebuild when the new drive votes."""
    first.storectl("heal", "pause")
    node.kill()
    use_default(node)
    swap(node, "drive2")
    start(node)
    insist(node, "drive", "replace", str(node.drive(2)), "--yes", "--no-wait")
    wait_for_votes(first)


def insist(node, *command):
    """Repeats a command that is refused until the other nodes count on the drives of one that has just started."""
    eventually(lambda: succeeds(node, *command))


def succeeds(node, *command):
    done = node.storectl(*command)
    assert done.returncode == 0, done.stderr


@pytest.mark.long
def test_replaced_disks_at_other_paths_serve_the_shards_that_an_object_needs(nodes):
    first, second, third = nodes
    first.wait_for_shards("/bucket/key")
    for node in second, third:
        replace_drive(first, node)
    wait_for_new_voters(first, 2)
    first.kill()
    assert ask(second, "GET", "/bucket/key")[0] == 503
    for node in second, third:
        node.kill()
        node.locations = (*map(str, (node.drive(1), node.drive(2))), f"{node.root}/drive2.out")
    start(second, third)
    block_until(lambda: ask(second, "GET", "/bucket/key") == (200, BODY))
    start(first)
    first.storectl("heal", "resume")
    wait_whole(first)


@pytest.mark.long
def test_a_replaced_disk_gets_its_place_back_only_from_an_operator(nodes):
    first, _, node = nodes
    before = {drive.drive for drive in send_request(first.state, ListDrives())}
    replace_drive(first, node)
    node.kill()
    swap(node, "drive2")
    start(node)
    first.storectl("heal", "resume")
    wait_warned(first, "To use both disks, mount one at another path")
    drives = send_request(first.state, ListDrives())
    (old,) = (drive.drive for drive in drives if drive.state == "leaving")
    (new,) = (drive.drive for drive in drives if drive.state == "missing")
    succeeds(node, "drive", "retire", old, "--stop")
    succeeds(node, "drive", "retire", new, "--yes")
    wait_whole(first)
    assert {drive.drive for drive in send_request(first.state, ListDrives())} == before


def wait_for_new_voters(node, count):
    """Waits until this many new drives vote, and still lack shards."""

    def have_votes():
        drives = send_request(node.state, ListDrives())
        return sum(drive.votes and not drive.is_complete for drive in drives) == count

    block_until(have_votes, describe=lambda: node.storectl("drive", "list").stdout)


def replace_drives(first, node):
    """Replaces one drive at a time, because a node that starts without any is succeeded."""
    first.storectl("heal", "pause")
    use_default(node)
    for count, name in enumerate(DRIVES, 1):
        node.kill()
        swap(node, name)
        start(node)
        send_request(node.state, ReplaceDrive(old=str(node.root / name)))
        wait_for_new_voters(first, count)


def replace_member(first, node, volumes=VOLUMES):
    """A successor gets no positions during a pause, so its rebuild is slowed down until it votes."""
    for number in range(40):
        assert ask(first, "PUT", f"/bucket/{number}", BODY)[0] == 200
    first.storectl("heal", "speed", "0.05")
    node.kill()
    swap(node, *volumes)
    start(node)
    wait_for_new_voters(first, len(DRIVES))
    first.storectl("heal", "pause")
    first.storectl("heal", "speed", "max")


@pytest.mark.long
def test_a_succeeded_member_gets_its_place_back_only_from_an_operator(nodes):
    first, second, node = nodes
    members = {entry["node"] for entry in first.status()["nodes"]}
    replace_member(first, node, DRIVES)
    (successor,) = {entry["node"] for entry in first.status()["nodes"]} - members
    node.kill()
    swap(node, *DRIVES)
    assert "subdirectory `former`" in refused(node)
    first.kill()
    second.kill()
    (node.state / "former").rename(node.root / "former")
    shutil.rmtree(node.state)
    (node.root / "former").rename(node.state)
    node.start(wait=False)
    node.wait_logged("NodeWaits")
    start(first, second)
    wait_for_one_cluster(*nodes)
    first.storectl("heal", "resume")
    wait_warned(first, f"storectl node retire node2#{successor}")
    insist(first, "node", "retire", str(successor), "--yes")
    succeeds(first, "node", "remove", str(successor), "--yes")
    wait_whole(first)
    assert {entry["node"] for entry in first.status()["nodes"]} == members


@pytest.mark.long
def test_a_succeeded_member_at_another_address_serves_the_shards_that_objects_need(nodes):
    first, second, node = nodes
    (old,) = (entry["node"] for entry in first.status()["nodes"] if entry["name"] == "node2")
    replace_member(first, node)
    second.kill()
    paths = [f"/bucket/{number}" for number in range(40)]
    assert any(ask(first, "GET", path)[0] == 503 for path in paths)
    root = node.root / "returned"
    root.mkdir()
    for name in DRIVES:
        (node.root / f"{name}.out").rename(root / name)
    name, _, *seeds = node.arguments
    arguments = (name, f"--peer-listen=127.0.0.1:{free_port()}", *seeds)
    returned = NodeProcess(root, 2, node.access_key, node.secret_key, arguments, node.settings)
    nodes.append(returned)
    start(returned)
    for path in paths:
        block_until(lambda path=path: ask(first, "GET", path) == (200, BODY))
    start(second)
    first.storectl("heal", "resume")
    succeeds(first, "node", "retire", str(old), "--yes")
    returned.kill()
    succeeds(first, "node", "remove", str(old), "--yes")
    wait_whole(first)


@pytest.mark.long
@pytest.mark.parametrize(
    ("replace", "volumes"),
    [(replace_drives, DRIVES), (replace_member, VOLUMES)],
    ids=["drives", "member"],
)
def test_old_disks_in_the_place_of_new_ones_cost_no_object_that_needs_those(
    nodes, replace, volumes
):
    first, second, node = nodes
    replace(first, node)
    voters = {drive.drive for drive in send_request(first.state, ListDrives()) if drive.votes}
    second.kill()
    block_until(lambda: ask(first, "PUT", "/bucket/late", BODY)[0] == 200)
    start(second)
    node.kill()
    swap(node, *volumes)
    start(node)
    first.storectl("heal", "resume")
    wait_warned(first, "'bucket/late' is unreadable")
    assert "give-up" not in str(first.status()["warnings"])
    drives = send_request(first.state, ListDrives())
    assert voters <= {drive.drive for drive in drives if not drive.is_retiring}
    if replace is replace_member:
        [successor] = [row for row in send_request(first.state, ListNodes()) if not row.is_up]
        refused = first.storectl("node", "retire", str(successor.node), "--yes", "--no-wait")
        assert "may need it. Put it back" in " ".join(refused.stderr.split())
    node.kill()
    swap(node, *volumes)
    start(node)
    block_until(lambda: ask(first, "GET", "/bucket/late") == (200, BODY))
    wait_whole(first)
    assert ask(first, "GET", "/bucket/late") == (200, BODY)


@pytest.mark.long
@pytest.mark.parametrize("is_new", [False, True])
def test_a_disk_is_not_replaced_while_an_object_needs_it(nodes, is_new):
    first, second, node = nodes
    if is_new:
        replace_drives(first, node)
    else:
        first.storectl("heal", "pause")
    second.kill()
    block_until(lambda: ask(first, "PUT", "/bucket/late", BODY)[0] == 200)
    start(second)
    node.kill()
    node.drive(2).rename(node.root / "unmounted")
    node.drive(2).mkdir()
    first.kill()
    swap(first, "drive2")
    start(first, node)
    refused = node.storectl("drive", "replace", str(node.drive(2)), "--yes", "--no-wait")
    assert "some objects may need" in " ".join(refused.stderr.split())


@pytest.mark.long
def test_a_disk_is_not_replaced_if_all_nodes_died_just_after_a_write_that_needs_it(nodes):
    first, second, node = nodes
    second.kill()
    block_until(lambda: ask(first, "PUT", "/bucket/late", BODY)[0] == 200)
    for writer in first, node:
        writer.kill()
        use_default(writer)
        swap(writer, "drive2")
    start(*nodes)
    refused = node.storectl("drive", "replace", str(node.drive(2)), "--yes", "--no-wait")
    assert "some objects may need" in " ".join(refused.stderr.split())


@pytest.mark.long
def test_a_volume_is_not_filled_while_an_object_needs_the_disk_that_was_there(nodes):
    first, second, node = nodes
    first.storectl("heal", "pause")
    second.kill()
    block_until(lambda: ask(first, "PUT", "/bucket/late", BODY)[0] == 200)
    node.kill()
    first.kill()
    for other in first, node:
        swap(other, "drive2")
    start(*nodes)
    first.storectl("heal", "resume")
    wait_warned(second, "may need the disk that was there")
    node.kill()
    swap(node, "drive2")
    start(node)
    wait_whole(first)
    assert ask(first, "GET", "/bucket/late") == (200, BODY)


def start_empty_while_an_object_needs_the_member(nodes, volumes):
    first, second, node = nodes
    first.storectl("heal", "pause")
    second.kill()
    block_until(lambda: ask(first, "PUT", "/bucket/late", BODY)[0] == 200)
    node.kill()
    swap(node, *volumes)
    start(second)
    first.storectl("heal", "resume")
    node.start(wait=False)
    block_until(
        lambda: "some objects may need" in node.log.read_text() or len(first.status()["nodes"]) > 3,
        describe=node.log.read_text,
    )
    assert len(first.status()["nodes"]) == 3
    assert not [*node.drive(1).iterdir(), *node.drive(2).iterdir()]


@pytest.mark.long
@pytest.mark.parametrize("volumes", [DRIVES, VOLUMES], ids=str)
def test_a_member_is_not_succeeded_while_an_object_needs_it(nodes, volumes):
    first, _, node = nodes
    members = {entry["node"] for entry in first.status()["nodes"]}
    start_empty_while_an_object_needs_the_member(nodes, volumes)
    node.kill()
    swap(node, *volumes)
    start(node)
    wait_whole(first)
    assert ask(first, "GET", "/bucket/late") == (200, BODY)
    assert {entry["node"] for entry in first.status()["nodes"]} == members


@pytest.mark.long
def test_a_member_is_succeeded_when_the_objects_that_need_it_are_deleted(nodes):
    first = nodes[0]
    start_empty_while_an_object_needs_the_member(nodes, VOLUMES)
    block_until(lambda: "late" in first.storectl("heal", "status").stdout)
    assert ask(first, "DELETE", "/bucket/late")[0] == 204
    wait_for_one_cluster(*nodes)
    wait_whole(first)


@pytest.mark.long
def test_a_node_with_a_token_joins_beside_a_member_that_an_object_needs(nodes):
    first, _, node = nodes
    (old,) = (entry["node"] for entry in first.status()["nodes"] if entry["name"] == "node2")
    start_empty_while_an_object_needs_the_member(nodes, VOLUMES)
    node.kill()
    token = first.storectl("node", "token").stdout.strip()
    node.settings = {**node.settings, SETTING: "never", "STORECTL_JOIN_TOKEN": token}
    start(node)
    retired = first.storectl("node", "retire", str(old), "--yes", "--no-wait")
    assert retired.returncode == 0, retired.stderr
    wait_for_new_voters(first, 1)
    assert ask(first, "DELETE", "/bucket/late")[0] == 204
    block_until(lambda: first.storectl("node", "remove", str(old), "--yes").returncode == 0)
    wait_whole(first)


@pytest.mark.long
def test_a_replacement_continues_after_a_crash(nodes):
    first, _, node = nodes
    usual = node.settings
    lose(node, "drive1")
    node.settings = {**usual, SETTING: "never"}
    start(node)
    send_request(
        node.state, AddDrive(directory=str(node.drive(1)))
    )  # the first half of a replacement
    node.kill()
    node.settings = usual
    start(node)
    wait_whole(first)
    lose(node, *VOLUMES)
    for file in "state/node-key.pem", "state/node.pem", "drive1/format.json", "state/node.json":
        node.start(wait=False)
        block_until((node.root / file).exists, describe=node.log.read_text)
        node.kill()
    start(node)
    wait_whole(first)


@pytest.mark.long
def test_a_restored_copy_is_not_taken_for_a_replacement(nodes, tmp_path):
    first, _, node = nodes
    node.stop()
    copy = Path(shutil.copytree(node.root, tmp_path / "copy"))
    start(node)
    evict(node, *VOLUMES)
    start(node)
    wait_whole(first)
    lose(node, *VOLUMES)
    shutil.copytree(copy / "drive1", node.drive(1), dirs_exist_ok=True)
    node.start(wait=False)
    assert node.wait_stopped() == exits.CONFIG
    assert "the node was removed" in node.log.read_text()
    assert not [*node.drive(2).iterdir(), *node.state.glob("*.pem")]


@pytest.mark.long
def test_a_node_is_rebuilt_each_time_that_the_same_snapshot_is_restored(nodes, tmp_path):
    first, _, node = nodes
    node.stop()
    for volume in VOLUMES:
        shutil.copytree(node.root / volume, tmp_path / "snapshot" / volume)
    start(node)
    for number in range(2):
        assert ask(first, "PUT", f"/bucket/{number}", BODY)[0] == 200
        first.wait_for_shards(f"/bucket/{number}")
        before = {drive.drive for drive in send_request(first.state, ListDrives())}
        node.stop()
        for volume in VOLUMES:
            shutil.rmtree(node.root / volume)
            shutil.copytree(tmp_path / "snapshot" / volume, node.root / volume)
        start(node)
        block_until(
            lambda before=before: (
                len(before - {drive.drive for drive in send_request(first.state, ListDrives())})
                == len(DRIVES)
            ),
            describe=node.log.read_text,
        )
        wait_whole(first)


@pytest.mark.long
def test_a_changed_root_key_pair_is_adopted_and_an_outdated_one_is_not(nodes):
    first, second, third = nodes
    old, new = (first.access_key, first.secret_key), ("admin", secrets.token_hex(20))

    def is_valid(node, pair):
        return (
            ask(attrs.evolve(node, access_key=pair[0], secret_key=pair[1]), "HEAD", "/bucket")[0]
            == 200
        )

    def restart(node, pair, *lost, valid):
        lose(node, *lost)
        node.access_key, node.secret_key = pair
        start(node)
        for other in nodes:
            block_until(
                lambda other=other: [pair for pair in (old, new) if is_valid(other, pair)] == valid
            )

    restart(third, new, "state", valid=[old])
    wait_warned(third, "key rotate --root --configured")
    restart(second, new, valid=[new])
    restart(first, old, valid=[new])
    restart(first, old, "state", valid=[new])
    restart(second, old, valid=[new])
    wait_warned(second, "is not in force")
    assert first.storectl("key", "rotate", "--root").returncode == 0
    restart(second, new, valid=[])
