"""Tests the size of a drive's ballast."""

from pathlib import Path

from cluster.engine.local.space.ballast import ballast_bytes


def test_directories_that_share_a_file_system_set_little_aside(tmp_path):
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
    shared = ballast_bytes([tmp_path / "a", tmp_path / "b"])
    mounted = Path("/proc"), Path("/sys")  # any two file systems
    own = ballast_bytes(mounted)
    assert shared < own // 20
    assert ballast_bytes([*mounted, tmp_path / "away"]) == own
    assert (
        ballast_bytes([*mounted, Path("/proc/../proc")])
        == ballast_bytes([tmp_path / "a"])
        == shared
    )
