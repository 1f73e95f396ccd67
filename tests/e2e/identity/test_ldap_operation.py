"""LDAP in a cluster, over a month, and with a server that hangs."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from cli.chaos.faults import shift_clock
from cluster.admin.api import ldap
from cluster.admin.api.base import AdminError
from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.commands import text_output
from tests.support.identity.directory import Connected, ask_sts, assume, connected_node, may_write
from tests.support.identity.slapd import running_slapd
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def test_the_other_nodes_go_on_synchronizing_after_a_rotation_and_the_loss_of_one(tmp_path):
    with running_slapd(tmp_path / "slapd") as slapd, running_cluster(tmp_path) as cluster:
        first, second, third = cluster.nodes
        with closing(cluster.client(0)) as client:
            assert client.ask("PUT", "/data")[0] == 200
        world = Connected(first, slapd)
        world.connect(sync_seconds=2)
        dn = world.add_writer("ann")
        with ThreadPoolExecutor(3) as pool:
            sessions = list(pool.map(lambda node: assume(node, "ann"), cluster.nodes))
        key = world.new_key("ann")
        assert world.sync() == {"ldap:ann": "active"}
        assert all(may_write(third, one) for one in (key, *sessions))

        (tmp_path / "passphrase").write_text("a passphrase for the backup")
        backup = (
            "--backup",
            str(tmp_path / "backup"),
            "--passphrase-file",
            str(tmp_path / "passphrase"),
        )
        text_output(first, "cluster", "rotate", "master-key", *backup, "--yes")
        first.kill()
        session = assume(second, "ann")
        slapd.delete(dn)
        block_until(lambda: not may_write(third, key))
        block_until(lambda: not may_write(second, session))


def test_only_an_operator_removes_a_user_who_has_left_the_directory(tmp_path):
    with connected_node(tmp_path) as world:
        person = world.add_writer("gone")
        key = world.new_key("gone")
        world.slapd.delete(person)
        assert world.sync() == {"ldap:gone": "left"}
        assert not may_write(world.node, key)
        shift_clock(world.node.state, 365 * 86_400_000)
        text_output(world.node, "node", "accept-clock")
        assert world.sync() == {"ldap:gone": "left"}
        assert len(json.loads(text_output(world.node, "key", "list", "--json"))) == 1
        text_output(world.node, "user", "remove", "ldap:gone")
        assert world.sync() == {}
        assert json.loads(text_output(world.node, "key", "list", "--json")) == []


def test_a_server_that_hangs_delays_only_the_sign_ins(tmp_path):
    with connected_node(tmp_path) as world, running_slapd(tmp_path / "other") as other:
        world.add_writer("ann")
        key = world.new_key("ann")
        with world.slapd.hanging(), ThreadPoolExecutor(16) as pool:
            waiting = [pool.submit(ask_sts, world.node, "ann") for _ in range(16)]
            assert may_write(world.node, key)
            assert not all(one.done() for one in waiting)
            assert {one.result()["status"] for one in waiting} == {503}
            with pytest.raises(AdminError, match="timed out"):
                world.send(ldap.SyncLdap())
            assert may_write(world.node, key)
            assert world.connect(urls=(world.slapd.url, other.url), allow_plaintext=True) is None
