"""Tests when a member with empty drives discards its identity in order to join again."""

import attrs
import pytest

from cluster.base.errors import ConfigError
from cluster.node.join.rejoining import prepare_rejoin
from cluster.state.config import Config
from cluster.state.directory import NodeRecord, StateDirectory
from tests.cluster.node.join.tokens import CLUSTER, KEY, NOW_MS, token


@pytest.fixture
def config(tmp_path):
    return Config(drives=(f"{tmp_path}/d{{1...2}}",), peer_listen="127.0.0.1:0")


@pytest.fixture
def state(tmp_path, config):
    """The state directory of a member that has joined with token 0, and has had a drive added."""
    state = StateDirectory(tmp_path / "state")
    state.path.mkdir()
    assert prepare_rejoin(config, state, token(0), NOW_MS) is None
    state.write_key(KEY)
    added = (tmp_path / "added",)
    state.write_record(
        NodeRecord(cluster=CLUSTER, node=7, drives={}, bootstrapped=False, added=added)
    )
    return state


def test_a_node_rejoins_only_with_a_new_token(config, state):
    assert prepare_rejoin(config, state, "", NOW_MS) is None
    assert prepare_rejoin(config, state, token(0), NOW_MS) is None
    assert prepare_rejoin(attrs.evolve(config, peer_listen=""), state, token(1), NOW_MS) is None
    assert state.read_record() is not None
    rejoins = prepare_rejoin(config, state, token(1), NOW_MS)
    assert rejoins.former == 7
    assert state.read_record() is None
    assert StateDirectory(state.path / "former").read_key() == KEY


@pytest.mark.parametrize("drive", ["d2", "added"])
def test_a_node_keeps_its_identity_if_any_drive_is_not_empty(config, state, tmp_path, drive):
    (tmp_path / drive).mkdir()
    (tmp_path / drive / "format.json").touch()
    assert prepare_rejoin(config, state, token(1), NOW_MS) is None
    assert state.read_record() is not None


@pytest.mark.parametrize(
    "bad", [token(1, cluster=b"d" * 16), token(1, expires_ms=NOW_MS), "nonsense"]
)
def test_a_token_that_cannot_work_changes_nothing(config, state, bad):
    with pytest.raises(ConfigError, match="mount the drives"):
        prepare_rejoin(config, state, bad, NOW_MS)
    assert state.read_record() is not None
