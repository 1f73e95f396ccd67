"""Who may start a store, and which secret files get a warning."""

import os
import tempfile
from contextlib import contextmanager, nullcontext
from pathlib import Path

import pytest

from cli.serve.directories import check_directories
from cli.serve.permissions import check_user, protect_secrets, refuse_planted
from cluster.base.errors import ConfigError
from cluster.node.preparation import open_state_directory
from cluster.state.secrets import describe_exposure

USER = 54321
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")


@pytest.fixture
def store():
    """The state directory and the drive of a store that USER has written, where USER can reach them."""
    with tempfile.TemporaryDirectory() as name:
        state, drive = Path(name, "state"), Path(name, "drive")
        for file in (state / "node.json", drive / "format.json"):
            file.parent.mkdir()
            file.touch()
        hand_over(Path(name))
        yield state, [drive]


def hand_over(directory):
    for path in (directory, *directory.rglob("*")):
        os.chown(path, USER, USER)


@contextmanager
def as_user():
    os.setresuid(USER, USER, 0)
    try:
        yield
    finally:
        os.setresuid(0, 0, 0)


@needs_root
@pytest.mark.parametrize("home", ["", ".storectl", "below/.storectl"])
def test_a_volume_that_cannot_be_written_is_named_with_its_owner(volume, home):
    os.chown(volume, 1000, 1000)
    volume.chmod(0o755)
    refusal = pytest.raises(ConfigError, match=f"to {volume}, which belongs to the user 1000")
    with as_user(), refusal:
        check_directories([volume / home], volume / home / "state")


@needs_root
def test_root_is_refused_the_store_of_another_user_even_with_a_new_state_directory(store):
    state, drives = store
    for named in (state, state.with_name("new")):
        with pytest.raises(ConfigError, match=f"belongs to the user {USER}.*--allow-root"):
            check_user(named, drives)
    assert not state.with_name("new").exists()
    with as_user():
        check_user(state, drives)


@pytest.fixture
def volume():
    """An empty directory of root's, which USER can reach."""
    with tempfile.TemporaryDirectory() as name:
        yield Path(name)


def plant(volume, entry):
    """Creates a file or, with a final slash, a directory and its parents, which USER owns."""
    path = volume / entry
    path.parent.mkdir(parents=True, exist_ok=True)
    if entry.endswith("/"):
        path.mkdir()
    else:
        path.touch()
    hand_over(volume / Path(entry).parts[0])


@needs_root
@pytest.mark.parametrize(
    ("mode", "entry", "is_refused"),
    [
        (0o1777, "home/", True),
        (0o1777, "home/state/", True),
        (0o1777, "home/state/node.json", True),
        (0o1777, "drive/", True),
        (0o1777, "drive/format.json", True),
        (0o777, "home/state/", True),
        (0o777, "home/state/node.json", False),
        (0o755, "home/state/", False),
        (0o1777, "unrelated/", False),
    ],
)
def test_what_any_user_could_have_created_is_not_taken_for_the_store(
    volume, mode, entry, is_refused
):
    volume.chmod(mode)
    plant(volume, entry)
    refusal = pytest.raises(ConfigError, match=f"belongs to the user {USER}, and every user")
    with refusal if is_refused else nullcontext():
        refuse_planted(volume / "home/state", [volume / "drive"])


@needs_root
@pytest.mark.parametrize("target", [".", "/proc"], ids=["same file system", "another one"])
def test_a_planted_link_is_refused_wherever_it_leads(volume, target):
    volume.chmod(0o777)
    (volume / "state").symlink_to(target)
    os.lchown(volume / "state", USER, USER)
    with pytest.raises(ConfigError, match="every user"):
        refuse_planted(volume / "state", [])


@needs_root
def test_a_user_may_keep_a_store_in_a_directory_that_is_open_to_all(volume):
    volume.chmod(0o1777)
    plant(volume, "state/node.json")
    with as_user():
        refuse_planted(volume / "state", [])


@needs_root
def test_after_a_start_by_root_the_user_is_refused_until_the_files_are_handed_back(store):
    state, drives = store
    check_user(state, drives, allow_root=True)
    with as_user(), pytest.raises(ConfigError, match=f"chown -R {USER} {state} {drives[0]}"):
        check_user(state, drives)
    hand_over(state.parent)
    with as_user():
        check_user(state, drives)
    assert [path.name for path in state.iterdir()] == ["node.json"]


@needs_root
@pytest.mark.parametrize("name", ["closed", "closed/new"])
def test_a_state_directory_that_cannot_be_written_is_a_configuration_error(store, name):
    root = store[0].parent
    (root / "closed").mkdir(mode=0o755)
    with as_user(), pytest.raises(ConfigError, match="--state"):
        open_state_directory(root / name)


@pytest.mark.parametrize(
    ("mode", "is_exposed"),
    [(0o600, False), (0o440, False), (0o660, False), (0o444, True), (0o644, True)],
)
def test_a_secret_may_be_shared_with_a_group_of_the_process(tmp_path, mode, is_exposed):
    secret = tmp_path / "secret"
    secret.touch()
    secret.chmod(mode)
    assert bool(describe_exposure(secret)) == is_exposed


@needs_root
def test_a_secret_of_a_foreign_group_is_exposed(tmp_path):
    secret = tmp_path / "secret"
    secret.touch(mode=0o640)
    os.chown(secret, 0, USER)
    assert "mode 0640" in describe_exposure(secret)


def test_only_the_nodes_own_secrets_are_made_private(tmp_path):
    state, token, mounted = tmp_path / "state", tmp_path / "token", tmp_path / "mounted"
    own = [state / "authority.pem", state / "node-key.pem"]
    own[1].parent.mkdir(parents=True)
    for path in (*own, token, mounted):
        path.touch()
        path.chmod(0o664)
    (state / "cluster.key").symlink_to(mounted)
    warnings = [event.warning for event in protect_secrets(state, [token, tmp_path / "absent"])]
    assert warnings == [describe_exposure(mounted), describe_exposure(token)]
    assert [path.stat().st_mode & 0o777 for path in own] == [0o600, 0o600]
    assert [path.stat().st_mode & 0o777 for path in (token, mounted)] == [0o664, 0o664]
