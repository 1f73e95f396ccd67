"""Real nodes rotate their secrets under load, and a former member gains nothing from those that it has kept."""

import shutil
import socket
import ssl

import pytest

from cli import exits
from cli.client import send_request
from cluster.admin.api.rotation import GetSecretsStatus, StartRotation
from cluster.offline.drives import open_offline_drives
from cluster.offline.keys import find_data_secrets
from cluster.offline.store import OfflineStore
from cluster.state.directory import StateDirectory
from cluster.state.key_shares import KEY_SHARE_FILE
from cluster.transport.tls.contexts import PEER_ALPN
from s3.objects.metadata import decode
from tests.support.e2e.cluster import is_ready, running_cluster
from tests.support.e2e.commands import id_of, json_output, text_output
from tests.support.e2e.node import running_node
from tests.support.rotation.encrypted_store import fill, salvage
from tests.support.rotation.load import BUCKET, SSE_KMS, EncryptedLoad, ask
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.usefixtures("passphrase")]
SECRETS = ("master-key", "authority")


def progress(node):
    """Returns the step of the rotation, and whether each node that it waits for is up."""
    rotation = send_request(node.state, GetSecretsStatus()).rotation
    return rotation and (rotation.step, [one.is_up for one in rotation.waiting_for])


def read_keys(nodes, state):
    """Returns the ids of the secrets on these drives that a state directory decrypts, and that of each object."""
    kept = StateDirectory(state)
    drives = [node.drive(n) for node in nodes for n in range(1, node.drives + 1)]
    with open_offline_drives(drives) as found:
        store = OfflineStore(found, ())
        opened = find_data_secrets(store, found, kept.list_keys(), [kept.read_authority()[1]])
        used = {
            f"/{BUCKET}/{one.key.decode()}": decode(
                one.version.attributes
            ).encryption.key_encryption_key
            for one in store.objects()
        }
    return set(opened), used


def connects_with_old_authority(former, cluster, number):
    """Returns whether a node's peer port accepts the certificate of the former member in the TLS handshake."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols([PEER_ALPN])
    context.load_cert_chain(former.state / "node.pem", former.state / "node-key.pem")
    address = "127.0.0.1", cluster.peer_ports[number]
    with socket.create_connection(address, timeout=5) as tcp, context.wrap_socket(tcp) as tls:
        try:
            return tls.recv(1) != b""
        except TimeoutError:
            return True  # the node waits for a greeting
        except OSError:
            return False


@pytest.mark.long
def test_the_command_asks_for_a_backup_and_for_confirmation_before_sessions_end(tmp_path):
    with running_node(tmp_path, drives=2) as node:
        keys, backup = fill(node), str(tmp_path / "backup")
        assert ask(node, keys, "PUT", f"/{BUCKET}/old", b"old", headers=SSE_KMS)[0] == 200
        assert "name the secrets" in text_output(node, "cluster", "rotate", status=exits.USAGE)
        asked = text_output(node, "cluster", "rotate", "master-key", status=exits.FAILED)
        assert "storectl cluster backup FILE" in asked
        assert "has not ended" in " ".join(node.status()["warnings"])
        asked = text_output(node, "cluster", "rotate", "--backup", backup, status=exits.USAGE)
        assert "--yes" in asked
        assert "the new master key is in use" in asked
        assert "has ended" in text_output(node, "cluster", "rotate", "--yes")
        assert ask(node, keys, "GET", f"/{BUCKET}/old")[2] == b"old"

        text_output(node, "encryption-key", "schedule-deletion", "shop", "--days", "7")
        assert b"KMS.DisabledException" in ask(node, keys, "GET", f"/{BUCKET}/old")[2]
        assert json_output(node, "encryption-key", "list")[0]["delete_ms"] is not None
        text_output(node, "encryption-key", "cancel-deletion", "shop")
        node.stop()
        for share in tmp_path.glob(f"*/{KEY_SHARE_FILE}"):
            share.unlink()
        assert salvage([node], tmp_path / "out", "--backup", backup) == {f"/{BUCKET}/old": b"old"}


@pytest.mark.long
def test_three_nodes_rotate_under_load_and_lock_a_former_member_out(tmp_path):
    with running_cluster(tmp_path, workers=2) as cluster:
        one, two, former = cluster.nodes
        keys, backup = fill(one), str(tmp_path / "backup")
        text_output(one, "cluster", "backup", str(tmp_path / "old-backup"))
        with EncryptedLoad(cluster.nodes, keys) as load:
            load.wait_for_progress()
            three = cluster.join(tmp_path / "node3", 2, cluster.token())
            cluster.wait_connected()
            name = str(id_of(former))
            load.leave(former)
            former.kill()
            block_until(lambda: len(json_output(one, "drive", "list")) == 8)
            text_output(one, "node", "retire", name, "--yes")
            text_output(one, "node", "remove", name, "--yes")
            load.nodes.append(three)
            assert connects_with_old_authority(former, cluster, 0)
            shutil.copytree(former.state, tmp_path / "stolen", ignore=lambda *_: ["admin.sock"])

            with load.without(three):  # it is absent when the rotation begins
                three.stop()
                send_request(one.state, StartRotation(frozenset(SECRETS)))
                block_until(lambda: progress(two) == ("distribute", [False]))
                assert "which is down" in text_output(two, "cluster", "secrets")
                load.wait_for_progress()
                three.start()
                cluster.wait_ready(3)
            block_until(lambda: progress(two) == ("backup", []))
            load.wait_for_progress()

            with load.without(one):  # it dies in the middle, and misses the activation
                one.kill()
                text_output(two, "cluster", "backup", backup)
                block_until(lambda: progress(two) == ("activate", [False]))
                load.wait_for_progress()
                one.start()
                cluster.wait_ready(0)
            assert "has ended" in text_output(three, "cluster", "rotate", "--yes")
            since = load.wait_for_progress()

            for node in one, two, three:  # new connections, and keys from the state directory
                with load.without(node):
                    node.stop()
                    if node is two:
                        (node.state / "cluster.key").unlink()
                    node.start()
                    cluster.wait_ready(cluster.nodes.index(node))
                    block_until(
                        lambda: all(row["is_up"] for row in json_output(one, "node", "list"))
                    )
                load.wait_for_progress(3)

        assert not any(connects_with_old_authority(former, cluster, n) for n in (0, 1, 3))
        former.start(wait=False)
        former.wait_logged("NodeWaits")
        assert not is_ready(former)
        former.kill()

        load.check(two)
        members = [one, two, three]
        for name in "cluster.key", "authority.pem":
            (held,) = {(node.state / name).read_bytes() for node in members}
            assert held != (tmp_path / "stolen" / name).read_bytes()
        for node in members:
            node.stop()
            assert all(" bug " not in log.read_text() for log in node.root.glob("log-*"))
        assert salvage(members, tmp_path / "new", "--backup", backup) == load.written
        assert salvage(members, tmp_path / "a", "--state", str(tmp_path / "stolen")) == {}
        assert salvage(members, tmp_path / "b", "--backup", str(tmp_path / "old-backup")) == {}

        # The former member's own drives hold the secrets of the encryption keys from before.
        from_before, _ = read_keys([former], tmp_path / "stolen")
        opened, used = read_keys(members, tmp_path / "stolen")
        assert opened == set()
        assert from_before & set(used.values())
        assert not from_before & {used[path] for path in since}
