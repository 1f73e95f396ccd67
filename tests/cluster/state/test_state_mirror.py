"""The mirror of a state directory repairs disk corruption, and never undoes a deliberate change."""

import shutil

import pytest

from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId, NodeId
from cluster.state.authority_files import activate_next_authority, write_next_authority
from cluster.state.backup import create_authority
from cluster.state.directory import NodeRecord, StateDirectory
from cluster.state.mirror import MIRROR, scrub_mirrored
from cluster.state.relocation import move_state
from cluster.state.secrets import identify_key, read_root_key_pair
from cluster.transport.tls.identity import make_authority
from tests.support.bit_rot import rot

KEY, OTHER, CLUSTER = bytes(range(32)), bytes(range(1, 33)), ClusterId(bytes(16))


@pytest.fixture
def state(tmp_path):
    (tmp_path / "state" / MIRROR).mkdir(parents=True)
    directory = StateDirectory(tmp_path / "state")
    directory.write_key(KEY)
    return directory


def holders(state, secret):
    return [one for one in state.path.rglob("*") if one.is_file() and secret in one.read_bytes()]


@pytest.mark.parametrize("name", ["cluster.key", f"{MIRROR}/cluster.key"])
@pytest.mark.parametrize("data", [b"", bytes(65), b"\xfe" * 65, OTHER.hex().encode()], ids=len)
def test_either_copy_repairs_the_other(state, name, data):
    rot(state.path / name, data)
    assert state.read_key() == KEY
    assert [(one.path, one.obstacle) for one in scrub_mirrored(state.path)] == [
        (state.path / name, "")
    ]
    assert len(holders(state, KEY.hex().encode())) == 2
    assert scrub_mirrored(state.path) == []


def test_garbage_is_recognized_in_a_restored_directory_and_is_never_mirrored(state, tmp_path):
    restored = StateDirectory(shutil.copytree(state.path, tmp_path / "restored"))
    restored.key_path.write_bytes(bytes(65))
    assert restored.read_key() == KEY
    (restored.path / MIRROR / "cluster.key").unlink()
    assert [one.obstacle for one in scrub_mirrored(restored.path)] == ["it has no intact copy"]


@pytest.mark.parametrize(("change", "copies"), [("overwrite", 2), ("delete", 0), ("link", 1)])
def test_the_mirror_follows_changes_by_an_operator(state, tmp_path, change, copies):
    if change != "overwrite":
        state.key_path.unlink()
    if change == "link":
        state.key_path.symlink_to(tmp_path / "mounted")
    if change != "delete":
        state.key_path.write_text(OTHER.hex())
    assert state.list_keys() == [OTHER][:copies]
    assert scrub_mirrored(state.path) == []
    assert holders(state, KEY.hex().encode()) == []
    assert len(holders(state, OTHER.hex().encode())) == copies


def test_no_secret_survives_its_rotation_and_the_new_ones_have_copies_at_once(state):
    create_authority(state, CLUSTER, 0)
    old, new = state.read_authority(), make_authority(CLUSTER, 0)
    write_next_authority(state.path, new)
    state.keep_keys(KEY, OTHER, [])
    state.keep_keys(OTHER, None, [])
    rot(state.path / "cluster.key.old", bytes(65))
    state.erase_keys([identify_key(KEY)])
    activate_next_authority(state.path, with_new_key=True)
    assert holders(state, KEY.hex().encode()) == holders(state, old[1]) == []
    rot(state.path / "authority.pem", b"")
    rot(state.key_path, b"")
    assert (state.read_key(), state.read_authority()) == (OTHER, (new.certificate, new.key))


def test_a_damaged_key_is_moved_and_archived_intact(state, tmp_path):
    state.write_record(NodeRecord(cluster=CLUSTER, node=NodeId(1), drives={}, bootstrapped=False))
    rot(state.key_path, bytes(65))
    twin = StateDirectory(shutil.copytree(state.path, tmp_path / "twin"))
    move_state(state.path, tmp_path / "new")
    assert StateDirectory(tmp_path / "new").read_key() == KEY
    assert holders(state, KEY.hex().encode()) == []
    twin.archive_former_store()
    assert holders(twin, KEY.hex().encode()) == [twin.path / "former" / "cluster.key"]


@pytest.mark.parametrize("byte", [b"\0", b"\xfe"])
def test_a_damaged_file_is_not_used_as_the_root_secret(tmp_path, byte):
    (file := tmp_path / "secret").write_bytes(byte * 40)
    with pytest.raises(ConfigError, match="restore the file"):
        read_root_key_pair(
            {"STORECTL_ROOT_ACCESS_KEY": "ann", "STORECTL_ROOT_SECRET_KEY_FILE": str(file)}
        )


def test_a_master_key_that_cannot_be_examined_is_not_overwritten(state):
    state.key_path.unlink()
    state.key_path.symlink_to(state.key_path)  # an error that root gets, too
    with pytest.raises(OSError, match="Too many levels"):
        state.write_key(OTHER)
    assert state.key_path.is_symlink()


def test_keys_are_not_reported_as_erased_if_the_directory_cannot_be_listed(tmp_path):
    (tmp_path / "loop").symlink_to("loop")
    with pytest.raises(OSError, match="Too many levels"):
        StateDirectory(tmp_path / "loop").erase_keys([identify_key(KEY)])
