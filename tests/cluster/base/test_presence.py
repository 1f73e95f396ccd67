"""Only a missing file counts as absent, and the lint rule keeps out the functions that think otherwise."""

from pathlib import Path

import pytest

from cluster.base import presence
from tests.support.presence_rule import find_violations

STRICT = [
    presence.find_status,
    presence.exists,
    presence.has_content,
    presence.is_file,
    presence.is_dir,
    presence.is_socket,
    presence.is_symlink,
    presence.is_mount,
    presence.list_matching,
]


@pytest.fixture
def root(tmp_path):
    (tmp_path / "file").write_text("text")
    (tmp_path / "empty").touch()
    (tmp_path / "loop").symlink_to("loop")
    (tmp_path / "mounted").symlink_to("/proc")
    return tmp_path


@pytest.mark.parametrize("function", [*STRICT, presence.may_exist, presence.is_visible])
@pytest.mark.parametrize("name", ["missing", "missing/below", "file/below"])
def test_a_missing_file_is_absent(root, function, name):
    assert not function(root / name)


@pytest.mark.parametrize("function", STRICT)
def test_any_other_error_is_raised(root, function):
    with pytest.raises(OSError, match="Too many levels"):
        function(root / "loop/below")


def test_two_functions_answer_in_doubt(root):
    assert presence.may_exist(root / "loop")
    assert not presence.is_visible(root / "loop")


@pytest.mark.parametrize(
    ("function", "names"),
    [
        (presence.is_file, {"file", "empty"}),
        (presence.is_dir, {"mounted"}),
        (presence.is_symlink, {"mounted"}),
        (presence.is_mount, set()),
    ],
)
def test_types_are_told_apart(root, function, names):
    assert {name for name in ("file", "empty", "mounted") if function(root / name)} == names


def test_mounts_sizes_and_patterns(root):
    assert presence.is_mount(Path("/"))
    assert presence.is_mount(Path("/proc"))
    assert not presence.is_mount(root)
    assert presence.has_content(root / "file")
    assert not presence.has_content(root / "empty")
    assert presence.list_matching(root, "[ef]*") == [root / "empty", root / "file"]


@pytest.mark.parametrize(
    ("source", "is_banned"),
    [
        ("(root / name).exists()", True),
        ("run(path.exists)", True),
        ("min(paths, key=Path.is_symlink)", True),
        ("filter(os.path.isfile, paths)", True),
        ("from os.path import lexists", True),
        ("os.access(path, os.F_OK)", True),
        ("root.glob('*')", True),
        ("exists(path) and index.exists", False),
        ("entry.is_dir()  # noqa: FS001 - a DirEntry raises errors", False),
    ],
)
def test_the_lint_rule(source, is_banned):
    assert bool(find_violations(source)) == is_banned
