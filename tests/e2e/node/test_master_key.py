"""Recovery from a lost master key, with a backup or with new secrets, and the rotation of keys."""

import json
import os
import secrets

import pytest
from msgspec.structs import replace

from cli import exits
from cli.client import send_request
from cluster.admin.api.iam import ReplaceMasterKey
from cluster.state.directory import LAST_BACKUP_FILE, StateDirectory
from cluster.state.mirror import remove_mirrored
from tests.support.e2e.client import Client
from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.commands import text_output
from tests.support.e2e.node import NodeProcess, running_node
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
BODY = b"x" * 100_000


def ask(node: NodeProcess, keys, method, path, body=b"") -> tuple[int, bytes]:
    client = Client(node.endpoint, keys["access_key"], keys["secret_key"])
    status, _, answer = client.ask(method, path, body)
    client.close()
    return status, answer


def root(node: NodeProcess):
    return json.loads((node.state / "root-credentials.json").read_text())


def until_it_serves(node: NodeProcess, keys) -> None:
    block_until(lambda: ask(node, keys, "GET", "/kept/key") == (200, BODY))


@pytest.fixture
def node(tmp_path):
    """A store with an object and a user, whose node has generated its root key pair itself."""
    started = NodeProcess(tmp_path, 3, "", "", gives_keys=False)
    started.start()
    try:
        assert ask(started, root(started), "PUT", "/kept")[0] == 200
        assert ask(started, root(started), "PUT", "/kept/key", BODY)[0] == 200
        text_output(started, "user", "add", "ann", "--policy", "readonly")
        yield started
    finally:
        if started.process is not None:
            started.kill()


def forget_key(node: NodeProcess) -> None:
    """The drives of the node have shares of the key, and would bring it back."""
    for number in range(1, node.drives + 1):
        (node.drive(number) / "key-share").unlink()


def test_a_lost_state_directory_heals_from_the_drives(node, tmp_path):
    keys = root(node)
    node.stop()
    node.state.rename(tmp_path / "lost")
    node.state.mkdir()
    (node.drive(3) / "key-share").unlink()
    node.start()
    node.wait_logged("MasterKeyRecovered")
    assert root(node) == keys
    assert ask(node, keys, "GET", "/kept/key") == (200, BODY)


@pytest.mark.long
def test_the_shares_follow_the_code_without_a_restart_and_a_retired_drive_keeps_none(node):
    def thresholds():
        files = (node.drive(number) / "key-share" for number in range(1, 5))
        return [json.loads(file.read_text())["threshold"] for file in files if file.exists()]

    text_output(node, "layout", "code", "3+0", "--yes", "--force")
    block_until(lambda: thresholds() == [3] * 3)
    node.drive(4).mkdir()
    text_output(node, "drive", "add", str(node.drive(4)), "--yes")
    block_until(lambda: thresholds() == [3] * 4)
    text_output(node, "drive", "retire", str(node.drive(4)), "--yes")
    assert thresholds() == [3] * 3


@pytest.mark.long
def test_without_the_master_key_users_get_new_secrets_and_objects_stay(node):
    node.wait_logged("back this up")
    ann = json.loads(text_output(node, "key", "create", "ann", "--json"))
    old_root = root(node)
    node.stop()
    (node.state / "cluster.key").unlink()
    forget_key(node)
    node.start()
    assert ask(node, old_root, "GET", "/kept/key")[0] == 503
    assert node.storectl("cluster", "status").returncode == exits.FAILED
    status = node.status()
    assert status["reason"] == "waiting for the master key"
    for remedy in ("cluster restore", "replace-key"):
        assert any(remedy in warning for warning in status["warnings"])
        node.wait_logged(remedy)
    replaced = json.loads(text_output(node, "cluster", "replace-key", "--yes", "--json"))
    assert replaced["root"] == root(node)
    (new_ann,) = replaced["keys"]
    assert (new_ann["user"], new_ann["access_key"]) == ("ann", ann["access_key"])
    until_it_serves(node, root(node))
    assert ask(node, new_ann, "GET", "/kept/key") == (200, BODY)
    for old in (old_root, ann):
        assert ask(node, old, "GET", "/kept/key")[0] == 403
    assert "nothing was replaced" in text_output(node, "cluster", "replace-key", "--yes")
    node.stop()
    node.start()
    assert ask(node, root(node), "GET", "/kept/key") == (200, BODY)
    assert ask(node, new_ann, "GET", "/kept/key") == (200, BODY)


@pytest.mark.long
def test_a_backup_of_the_master_key_brings_everything_back(node, tmp_path):
    passphrase, backup = tmp_path / "passphrase", tmp_path / "key.backup"
    passphrase.write_text("correct horse battery\n")
    passphrase.chmod(0o600)
    given = ("--passphrase-file", str(passphrase))
    text_output(node, "cluster", "backup", str(backup), *given)
    assert backup.stat().st_mode & 0o077 == 0
    assert (node.state / "cluster.key").read_text().strip() not in backup.read_text()
    assert "exists" in text_output(
        node, "cluster", "backup", str(backup), *given, status=exits.FAILED
    )
    keys = root(node)
    node.stop()
    node.state.rename(tmp_path / "lost")
    node.state.mkdir()
    forget_key(node)
    node.start()
    assert ask(node, keys, "GET", "/kept/key")[0] == 503
    passphrase.write_text("correct horse batterz\n")
    assert "wrong" in text_output(
        node, "cluster", "restore", str(backup), *given, status=exits.CONFIG
    )
    passphrase.write_text("correct horse battery\n")
    text_output(node, "cluster", "restore", str(backup), *given)
    until_it_serves(node, keys)
    assert root(node) == keys
    assert "nothing was changed" in text_output(node, "cluster", "restore", str(backup), *given)


@pytest.mark.long
def test_the_root_key_pair_is_rotated(node):
    old = root(node)
    new = json.loads(text_output(node, "key", "rotate", "--root", "--json"))
    assert ask(node, old, "GET", "/kept/key")[0] == 403
    assert ask(node, new, "GET", "/kept/key") == (200, BODY)
    assert root(node).items() <= new.items()
    node.stop()
    node.start()
    assert ask(node, old, "GET", "/kept/key")[0] == 403
    assert ask(node, root(node), "GET", "/kept/key") == (200, BODY)
    assert new["secret_key"] not in node.log.read_text()


@pytest.mark.long
def test_a_users_key_gets_a_new_secret(node):
    old = json.loads(text_output(node, "key", "create", "ann", "--json"))
    assert ask(node, old, "GET", "/kept/key") == (200, BODY)
    new = json.loads(text_output(node, "key", "rotate", old["access_key"], "--json"))
    assert ask(node, old, "GET", "/kept/key")[0] == 403
    assert ask(node, new, "GET", "/kept/key") == (200, BODY)
    text_output(node, "key", "rotate", "SK" + "2" * 18, status=exits.NOT_FOUND)
    text_output(node, "key", "rotate", status=exits.USAGE)


@pytest.mark.long
def test_a_configured_root_key_pair_must_be_changed_where_it_is_configured(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        rotated = node.storectl("key", "rotate", "--root")
        assert "STORECTL_ROOT_SECRET_KEY" in rotated.stderr
        node.stop()
        node.start(wait=False)
        assert node.process.wait(timeout=120) == exits.CONFIG
        node.process = None
        assert "was it rotated" in node.log.read_text()
        node.learn_keys()
        node.start()


@pytest.mark.long
def test_an_interrupted_replacement_is_finished_and_a_given_root_key_pair_stays(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        text_output(node, "user", "add", "ann", "--policy", "readonly")
        ann = json.loads(text_output(node, "key", "create", "ann", "--json"))
        node.stop()
        (node.state / "cluster.key").write_text(secrets.token_hex(32) + os.linesep)
        node.start()
        send_request(node.state, ReplaceMasterKey())  # the command is interrupted here
        assert root(node) == {"access_key": node.access_key, "secret_key": node.secret_key}
        assert (node.state / "cluster.key.old").exists()
        assert "secret lost" in text_output(node, "key", "list")
        replaced = json.loads(text_output(node, "cluster", "replace-key", "--yes", "--json"))
        assert replaced["root"] is None
        assert [key["access_key"] for key in replaced["keys"]] == [ann["access_key"]]
        assert "secret lost" not in text_output(node, "key", "list")


@pytest.mark.long
def test_members_recover_their_own_keys_and_certificates_if_they_have_the_authority(tmp_path):
    with running_cluster(tmp_path) as cluster:
        cluster.wait_ready()
        nodes, key = cluster.nodes, (cluster.nodes[0].state / "cluster.key").read_text()
        for node, name in zip(nodes, ("node.pem", "node-key.pem", "authority.pem"), strict=True):
            node.stop()
            (node.state / "cluster.key").unlink()
            (node.state / name).write_bytes((node.state / name).read_bytes()[:-100])
            node.start(wait=False)
        cluster.wait_ready(0, 1)
        assert [(node.state / "cluster.key").read_text() for node in nodes[:2]] == [key, key]
        assert nodes[2].process.wait(timeout=120) == exits.CONFIG
        assert "authority.pem is damaged" in nodes[2].log.read_text()


def put_encrypted(node: NodeProcess, algorithm: str) -> tuple[int, bool]:
    """Returns the status of an upload, and whether its answer asks for a backup."""
    client = Client(node.endpoint, node.access_key, node.secret_key)
    headers = {"x-amz-server-side-encryption": algorithm}
    status, _, answer = client.ask("PUT", "/kept/secret", BODY, headers=headers)
    client.close()
    return status, b"storectl cluster backup FILE" in answer


def test_a_store_of_one_drive_encrypts_only_with_a_backup_of_its_key(tmp_path):
    with running_node(tmp_path, drives=1, arguments=("--workers=2",)) as node:
        assert ask(node, root(node), "PUT", "/kept")[0] == 200
        # A key that has encrypted nothing does not make this a store that encrypts already.
        text_output(node, "encryption-key", "create", "shop")
        node.stop()
        node.start()
        assert put_encrypted(node, "AES256") == put_encrypted(node, "aws:kms") == (400, True)

        (tmp_path / "passphrase").write_text("a long passphrase")
        text_output(
            node,
            "cluster",
            "backup",
            f"{tmp_path}/backup",
            f"--passphrase-file={tmp_path}/passphrase",
        )
        assert put_encrypted(node, "AES256") == put_encrypted(node, "aws:kms") == (200, False)

        # This is the state directory of a store that has encrypted with an earlier version.
        node.stop()
        remove_mirrored(node.state / LAST_BACKUP_FILE)
        state = StateDirectory(node.state)
        state.write_record(replace(state.read_record(), needs_key_backup=False))
        node.start()
        assert put_encrypted(node, "AES256") == (200, False)
