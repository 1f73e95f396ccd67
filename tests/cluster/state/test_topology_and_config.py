"""Tests settings, set formation, the fault tolerance of layouts, and quorum arithmetic."""

import random

import pytest
from click.testing import CliRunner
from hypothesis import given, strategies as st

from cli import exits
from cli.main import main
from cluster.base.errors import ConfigError, SealedError
from cluster.base.ids import ClusterId, DriveId, NodeId
from cluster.layout.document import Layout
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.quorum import Quorum, adaptive_data_shards, durable_shards
from cluster.state import secrets
from cluster.state.config import Config, describe_settings, expand_drives, load_config
from cluster.state.directory import StateDirectory
from cluster.topology.tolerance import tolerates
from tests.support.topology.layouts import one_set


def layout_of(sets, k, m):
    return Layout(
        epoch=1,
        cluster=ClusterId(bytes(16)),
        nodes=(),
        partitions=sets,
        system_set=0,
        k=k,
        m=m,
        codec="c",
        feature_level=SUPPORTED_LEVEL,
        formed_level=SUPPORTED_LEVEL,
    )


@pytest.mark.parametrize(
    ("code", "accept", "read", "durable", "writes", "reads"),
    [
        ((1, 0), 1, 1, 1, 0, 0),
        ((1, 1), 2, 1, 2, 0, 1),
        ((2, 1), 2, 2, 3, 1, 1),
        ((2, 2), 3, 2, 3, 1, 2),
        ((4, 2), 4, 3, 5, 2, 2),
        ((4, 4), 5, 4, 5, 3, 4),
        ((6, 3), 5, 5, 7, 4, 3),
        ((8, 4), 7, 6, 9, 5, 4),
    ],
)
def test_each_code_tolerates_the_expected_drive_losses(code, accept, read, durable, writes, reads):
    k, m = code
    quorum = Quorum(k + m)
    assert (quorum.accept, quorum.read, durable_shards(k, k + m)) == (accept, read, durable)
    sets = one_set((DriveId(bytes([i])), NodeId(1)) for i in range(k + m))
    tolerance = tolerates(layout_of(sets, k, m))
    assert (tolerance.write_drives, tolerance.read_drives) == (writes, reads)


@pytest.mark.parametrize(
    ("code", "nodes", "writes", "reads"),
    [
        ((2, 1), 2, 0, 0),
        ((4, 2), 3, 1, 1),
        ((4, 2), 6, 2, 2),
        ((6, 3), 5, 2, 1),
        ((6, 3), 9, 4, 3),
        ((8, 4), 6, 2, 2),
    ],
)
def test_each_code_tolerates_the_expected_node_losses(code, nodes, writes, reads):
    k, m = code
    sets = one_set((DriveId(bytes([i])), NodeId(i % nodes)) for i in range(k + m))
    tolerance = tolerates(layout_of(sets, k, m))
    assert (tolerance.write_nodes, tolerance.read_nodes) == (writes, reads)


@given(st.integers(1, 10), st.integers(0, 10))
def test_read_and_accept_quorums_always_meet(k, m):
    quorum = Quorum(k + m)
    assert quorum.read + quorum.accept > quorum.n
    assert 2 * quorum.accept > quorum.n


@given(st.integers(1, 10), st.integers(0, 10), st.integers(0, 20))
def test_the_adaptive_code_leaves_one_more_shard_than_it_needs(k, m, live):
    adapted = adaptive_data_shards(k, m, min(live, k + m))
    if adapted is not None:
        assert 1 <= adapted <= k
        assert min(live, k + m) >= durable_shards(adapted, k + m)


def test_flags_override_the_environment_which_overrides_the_file(tmp_path):
    path = tmp_path / "node.toml"
    path.write_text(
        '[node]\nlisten = "file:1"\nerasure = "4+2"\n[s3]\nidle_seconds = 5\nsignature_v2 = false\n'
    )
    config = load_config(
        path,
        {"STORECTL_NODE_LISTEN": "environment:2", "STORECTL_S3_DOMAINS": "a,b"},
        {"listen": None},
    )
    assert (config.listen, config.erasure, config.idle_seconds, config.domains) == (
        "environment:2",
        "4+2",
        5.0,
        ("a", "b"),
    )
    assert load_config(path, {}, {"listen": "flag:3"}).address == ("flag", 3)
    assert load_config(path, {}, {}).signature_v2 is False
    name = "STORECTL_S3_SIGNATURE_V2"
    assert load_config(path, {name: "true"}, {}).signature_v2 is True
    with pytest.raises(ConfigError, match=r"s3\.signature_v2"):
        load_config(path, {name: "no"}, {})


@pytest.mark.parametrize(
    "text",
    ["[node]\nlistne = 'x'", "[s3]\nidle_seconds = 'long'", "[s3]\nmax_connections = true",
     "[s3]\nsignature_v2 = 0", "[log]\nformat = 'xml'", "node = [", "[node]\ndrives = 'x'",
     "[s3]\nidle_seconds = -1", "[memory]\nbuffer_mib = 3", "[s3]\nmax_connections = 0",
     "[s3]\nhead_seconds = nan", "[drive]\nread_grace_seconds = inf",
     "[drive]\nmin_free_ratio = 2.0", "[s3]\ndomains = ['.Example.org']"],
)  # fmt: skip
def test_a_bad_setting_is_refused_by_name(tmp_path, text):
    path = tmp_path / "node.toml"
    path.write_text(text)
    with pytest.raises(ConfigError):
        load_config(path, {}, {})


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("S3_MAX_CONNECTIONS", "0", "s3.max_connections must be a whole number from 1 to 1,000,000,000, not '0'"),
        ("DRIVE_MIN_FREE_RATIO", "half", "drive.min_free_ratio must be a number from 0 to 1, not 'half'"),
        ("LOG_FORMAT", "xml", "log.format must be human or json, not 'xml'"),
        ("S3_SIGNATURE_V2", "no", "s3.signature_v2 must be true or false, not 'no'"),
    ],
)  # fmt: skip
def test_the_error_says_what_a_setting_accepts(name, text, message):
    with pytest.raises(ConfigError) as raised:
        load_config(None, {f"STORECTL_{name}": text}, {})
    assert str(raised.value) == message


def test_every_setting_has_a_description():
    assert all(name and text for name, _, text in describe_settings())
    assert Config().address == ("127.0.0.1", 9000)
    with pytest.raises(ConfigError):
        _ = Config(listen="9000").address


@pytest.mark.parametrize(
    ("pattern", "names"),
    [
        ("/d{1...3}", ["/d1", "/d2", "/d3"]),
        ("/a{01...02}/b", ["/a01/b", "/a02/b"]),
        ("/x", ["/x"]),
        ("/{1...2}{3...4}", ["/13", "/14", "/23", "/24"]),
    ],
)
def test_braces_expand(pattern, names):
    assert [str(path) for path in expand_drives((pattern,))] == names


@pytest.mark.parametrize(
    "patterns", [(), ("/d{1..3}",), ("/d{3...1}",), ("/d{a...b}",), ("/d{1...9999}",), ("/x", "/x")]
)
def test_bad_patterns_are_refused(patterns):
    with pytest.raises(ConfigError):
        expand_drives(patterns)


def test_no_generated_secret_key_looks_like_an_option():
    """One that begins with a hyphen is refused by `mc alias set` and `aws configure set`."""
    rng = random.Random(1)
    assert all(secrets.draw_key_pair(rng).secret_key.isalnum() for _ in range(200))


def test_secrets_are_encrypted():
    rng = random.SystemRandom()
    key = rng.randbytes(32)
    pair = secrets.draw_key_pair(rng)
    assert (len(pair.access_key), len(pair.secret_key)) == (20, 40)
    document = secrets.seal(pair, key, rng)
    assert pair.secret_key.encode() not in document
    assert secrets.unseal(document, key) == pair
    assert pair.secret_key not in repr(pair)
    for wrong in (bytes(32), b"short"):
        with pytest.raises(SealedError):
            secrets.unseal(document, wrong)


def test_the_master_key_is_kept_private_and_never_overwritten(tmp_path):
    state = StateDirectory(tmp_path)
    with pytest.raises(SealedError, match="missing"):
        state.read_key()
    state.write_key(b"k" * 32)
    assert state.read_key() == b"k" * 32
    state.write_key(b"l" * 32)
    state.write_key(b"m" * 32)
    assert state.read_key() == b"m" * 32
    old = {path.read_text().strip() for path in tmp_path.glob("cluster.key.old*")}
    assert old == {(b"k" * 32).hex(), (b"l" * 32).hex()}
    assert state.key_path.stat().st_mode & 0o077 == 0
    for nonsense in ("", "xyz", "00"):
        state.key_path.write_text(nonsense)
        with pytest.raises(SealedError):
            state.read_key()


def test_given_keys_come_from_environment_or_files(tmp_path):
    path = tmp_path / "secret"
    path.write_text("a-long-secret\n")
    given = secrets.read_root_key_pair(
        {"STORECTL_ROOT_ACCESS_KEY": "me1", "STORECTL_ROOT_SECRET_KEY_FILE": str(path)}
    )
    assert given.secret_key == "a-long-secret"
    assert secrets.read_root_key_pair({}) is None
    for bad in (
        {"STORECTL_ROOT_ACCESS_KEY": "me1"},
        {"STORECTL_ROOT_ACCESS_KEY": "me1", "STORECTL_ROOT_SECRET_KEY": "short"},
        {"STORECTL_ROOT_ACCESS_KEY": "me1", "STORECTL_ROOT_SECRET_KEY": "minioadmin"},
        {"STORECTL_ROOT_ACCESS_KEY": "a b", "STORECTL_ROOT_SECRET_KEY": "long enough"},
        {"STORECTL_ROOT_ACCESS_KEY": "me1", "STORECTL_ROOT_SECRET_KEY_FILE": "/does/not/exist"},
    ):
        with pytest.raises(ConfigError):
            secrets.read_root_key_pair(bad)


def test_the_command_line_shows_and_checks_settings(tmp_path):
    runner = CliRunner()
    assert "node.listen" in runner.invoke(main, ["config", "show"]).output
    assert runner.invoke(main, ["config", "check"]).exit_code == exits.OK
    (tmp_path / "bad.toml").write_text("[node]\nnope = 1\n")
    assert (
        runner.invoke(main, ["config", "check", "--config", str(tmp_path / "bad.toml")]).exit_code
        == exits.CONFIG
    )
    assert runner.invoke(main, ["cluster", "status"], env={"STORECTL_STATE": ""}).exit_code in {
        exits.USAGE,
        exits.UNREACHABLE,
    }
    assert runner.invoke(main, ["node", "start", "--nope"]).exit_code == exits.USAGE


@pytest.mark.parametrize("before", [" ", '"', "jdbc:"])
def test_a_mistyped_url_does_not_become_a_directory_with_a_password_in_its_name(before):
    with pytest.raises(ConfigError, match="must have the form") as raised:
        expand_drives((f"{before}postgresql://user:s3cret@host/database",))
    assert "s3cret" not in str(raised.value)
