"""No key leads out of the output directory, or overwrites another."""

import os
import tempfile
from pathlib import Path

import pytest
from hypothesis import example, given, settings, strategies as st

from cli.salvage.output import open_output
from cluster.base.errors import ConfigError, CorruptError

PIECES = ["a", "A", ".", "..", "/", "/", "\0", "\n", "é", "x" * 200, ".null", "../../../out"]
KEYS = st.lists(st.sampled_from(PIECES), min_size=1, max_size=5).map("".join)


def write(output, key, chunks, *, is_latest=True):
    return output.write("b", key.encode(), "null", chunks, is_latest=is_latest, mtime_ms=5000)


@settings(max_examples=60)
@given(st.dictionaries(KEYS, st.booleans(), max_size=12))
@example({"a": True, "a/b": True, "a/": True, "/etc/x": True, "../../../out": True})
@example({"a/" * 511 + "b": True, "a.null/b": False, "a": False})
def test_every_key_gets_a_file_of_its_own_inside_the_directory(keys):
    with tempfile.TemporaryDirectory() as scratch:
        root = Path(scratch, "deep/inside/out")
        with open_output(root, []) as output:
            paths = {k: write(output, k, [k.encode()], is_latest=new) for k, new in keys.items()}
        assert {key: (root / path).read_bytes().decode() for key, path in paths.items()} == {
            key: key for key in keys
        }
        files = {Path(top, name) for top, _, names in os.walk(scratch) for name in names}
        assert files == {root / path for path in (*paths.values(), "manifest.jsonl")}


def test_an_object_that_fails_midway_leaves_no_file(tmp_path):
    def chunks():
        yield b"half"
        raise CorruptError("the rest is lost")

    with open_output(tmp_path, []) as output, pytest.raises(CorruptError):
        write(output, "key", chunks())
    assert [path.name for path in tmp_path.iterdir()] == ["manifest.jsonl"]


def test_a_used_directory_and_one_on_a_drive_are_refused(tmp_path):
    (tmp_path / "link").symlink_to("drive")
    with pytest.raises(ConfigError, match="not empty"), open_output(tmp_path, []):
        pass
    drives = [tmp_path / "drive"]
    with (
        pytest.raises(ConfigError, match="inside the drive"),
        open_output(tmp_path / "link/x", drives),
    ):
        pass
