"""`storectl cluster backup` and `restore`, which need no running node."""

import os
from functools import cache

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from cli import exits
from cli.main import main
from cluster.base.errors import ConfigError
from cluster.node.join.peer_identity import recover_identity
from cluster.state.backup import (
    _cipher,
    collect_backup,
    decrypt_backup,
    encrypt_backup,
    judge_last_backup,
    restore_backup,
)
from cluster.state.directory import KEY_BYTES, NodeRecord, StateDirectory
from cluster.transport.tls.identity import PeerName
from tests.support.e2e.forking import run_forked

CLUSTER, NOW_MS, PASSPHRASE = b"c" * 16, 1_800_000_000_000, "correct horse battery"


def make_state(path, cluster=CLUSTER, key=b"k" * KEY_BYTES):
    path.mkdir()
    state = StateDirectory(path)
    state.write_key(key)
    state.write_record(NodeRecord(cluster=cluster, node=1, drives={}, bootstrapped=False))
    return state


@pytest.fixture
def state(tmp_path):
    return make_state(tmp_path / "state")


def test_without_a_terminal_the_other_ways_to_give_a_passphrase_are_named(
    state, tmp_path, monkeypatch
):
    monkeypatch.delenv("STORECTL_PASSPHRASE", raising=False)
    backup = tmp_path / "backup"
    command = ["cluster", "backup", str(backup), "--state", str(state.path)]
    asked = CliRunner().invoke(main, command, catch_exceptions=False)
    assert asked.exit_code == exits.CONFIG
    assert "--passphrase-file" in asked.stderr
    assert not backup.exists()


@pytest.mark.long
def test_a_backup_opens_with_its_passphrase_alone(state, monkeypatch):
    monkeypatch.setattr("cluster.state.backup._cipher", cache(_cipher))  # scrypt is slow
    backup = collect_backup(state, NOW_MS)
    data = encrypt_backup(backup, PASSPHRASE)
    assert decrypt_backup(data, PASSPHRASE) == backup
    assert backup.master_key.hex().encode() not in data
    other = data.replace(CLUSTER.hex().encode(), (b"d" * 16).hex().encode())
    for wrong, passphrase in [(data, "correct horse batterz"), (other, PASSPHRASE)]:
        with pytest.raises(ConfigError, match="wrong"):
            decrypt_backup(wrong, passphrase)
    for nonsense in (b"", b"[]", b"{}", b"\xff", data[:-20], data.replace(b"on 1", b"on 2")):
        with pytest.raises(ConfigError):
            decrypt_backup(nonsense, PASSPHRASE)
    with pytest.raises(ConfigError, match="12 characters"):
        encrypt_backup(backup, "short")


def test_the_backup_of_a_single_node_serves_the_nodes_that_join_it_later(state, tmp_path):
    backup = collect_backup(state, NOW_MS)
    first = recover_identity(state.path, PeerName(CLUSTER, 1), NOW_MS, has_peers=False)
    restore_backup(backup, StateDirectory(tmp_path / "new"))
    second = recover_identity(tmp_path / "new", PeerName(CLUSTER, 2), NOW_MS, has_peers=True)
    assert second.authority == first.authority


def test_a_backup_within_the_state_directory_is_refused(state):
    command = ["cluster", "backup", str(state.path / "backup"), "--state", str(state.path)]
    refused = CliRunner().invoke(main, command, env={"STORECTL_PASSPHRASE": PASSPHRASE})
    assert (refused.exit_code, judge_last_backup(state)) == (exits.CONFIG, "none")
    assert "name a file elsewhere" in " ".join(refused.stderr.split())


def test_the_only_copy_of_the_key_leaves_the_only_drive_after_a_backup(state, tmp_path):
    def run(*command):
        arguments = [*map(str, command), "--state", str(state.path)]
        return run_forked(arguments, {"STORECTL_PASSPHRASE": PASSPHRASE})

    state.write_record(replace(state.read_record(), drives={b"d" * 16: tmp_path / "drive"}))
    refused = run("node", "move-state", tmp_path / "new")
    assert (refused.returncode, state.has_key) == (exits.CONFIG, True)
    assert "cluster backup" in " ".join(refused.stderr.split())
    assert run("cluster", "backup", tmp_path / "backup").returncode == 0
    assert run("node", "move-state", tmp_path / "new").returncode == 0


def test_a_restore_replaces_nothing(state, tmp_path):
    backup = collect_backup(state, NOW_MS)
    assert restore_backup(backup, state) == []
    with pytest.raises(ConfigError, match="belongs to cluster 6464"):
        restore_backup(backup, make_state(tmp_path / "foreign", cluster=b"d" * 16))
    rekeyed = make_state(tmp_path / "rekeyed", key=bytes(KEY_BYTES))
    with pytest.raises(ConfigError, match="different master key"):
        restore_backup(backup, rekeyed)
    assert rekeyed.read_key() == bytes(KEY_BYTES)


def test_the_backup_of_another_cluster_makes_no_certificate(state, tmp_path):
    restore_backup(collect_backup(state, NOW_MS), StateDirectory(tmp_path / "new"))
    with pytest.raises(ConfigError, match="belongs to another cluster"):
        recover_identity(tmp_path / "new", PeerName(b"d" * 16, 1), NOW_MS, has_peers=True)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_what_root_restores_belongs_to_the_user_of_the_node(state, tmp_path):
    new = tmp_path / "new"
    new.mkdir()
    os.chown(new, 1234, 1234)
    written = restore_backup(collect_backup(state, NOW_MS), StateDirectory(new))
    assert [path.stat().st_uid for path in written] == [1234, 1234]


def restore(tmp_path, *options, **variables):
    command = ["cluster", "restore", str(tmp_path / "backup"), "--state", str(tmp_path / "new")]
    return CliRunner().invoke(main, [*command, *options], env=variables, catch_exceptions=False)


@pytest.mark.long
def test_a_new_backup_has_the_passphrase_that_an_editor_shows(state, tmp_path):
    (tmp_path / "phrase").write_text(f"\ufeff{PASSPHRASE}\xa0 \r\n")
    command = ["cluster", "backup", str(tmp_path / "backup"), "--state", str(state.path)]
    CliRunner().invoke(main, [*command, f"--passphrase-file={tmp_path}/phrase"])
    assert restore(tmp_path, STORECTL_PASSPHRASE=PASSPHRASE).exit_code == 0


@pytest.mark.long
def test_a_former_backup_with_a_bom_opens_with_the_visible_passphrase(state, tmp_path):
    data = encrypt_backup(collect_backup(state, NOW_MS), f"\ufeff{PASSPHRASE}")
    (tmp_path / "backup").write_bytes(data)
    assert restore(tmp_path, STORECTL_PASSPHRASE=PASSPHRASE).exit_code == 0


@pytest.mark.long
@pytest.mark.parametrize(
    "content",
    [
        "\ufeffcorrect\xa0horse\r\nbattery \t\r\n".encode(),
        f"{PASSPHRASE}\r\n".encode("utf-16-le"),
        b"long " * 20_000 + b"end",
    ],
    ids=["invisible", "zero bytes", "long"],
)
def test_a_former_backup_opens_with_its_file_whatever_that_holds(state, tmp_path, content):
    (tmp_path / "phrase").write_bytes(content)
    former_passphrase = (tmp_path / "phrase").read_text().rstrip("\n")
    data = encrypt_backup(collect_backup(state, NOW_MS), former_passphrase)
    (tmp_path / "backup").write_bytes(data)
    assert restore(tmp_path, f"--passphrase-file={tmp_path}/phrase").exit_code == 0


def test_a_backup_that_cannot_be_recorded_fails_and_keeps_its_file(state, tmp_path):
    def back_up(name):
        command = ["cluster", "backup", str(tmp_path / name), "--state", str(state.path)]
        return CliRunner().invoke(main, command, env={"STORECTL_PASSPHRASE": PASSPHRASE})

    obstacle = state.path / "last-backup.new"
    obstacle.mkdir()
    failed = back_up("first")
    assert (failed.exit_code, judge_last_backup(state)) == (exits.FAILED, "none")
    assert "is a complete backup" in failed.stderr
    assert (tmp_path / "first").exists()

    obstacle.rmdir()
    assert back_up("second").exit_code == exits.OK
    obstacle.mkdir()
    assert back_up("third").exit_code == exits.OK  # there is nothing new to record
