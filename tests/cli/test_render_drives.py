"""The list of drives fits a terminal of 80 columns, and what a replacement means is told in words."""

import pytest

from cli.output import drives as render_drives, table

ROW = {
    "drive": "79d8b4c0" * 4, "node": 3368194201, "machine": "node 3368194201", "path": "/srv/storage/disks/drive3",
    "node_name": "storage-12", "set": 12, "position": 11, "state": "rebuilding", "reason": "", "votes": False, "is_complete": False,
    "total_bytes": 18_000_000_000_000, "used_bytes": 17_000_000_000_000, "heal_debt": 12345,
}  # fmt: skip
OTHER = ROW | {
    "node": 5,
    "node_name": "storage-5",
    "machine": "node 5",
    "set": None,
    "state": "missing",
    "total_bytes": None,
    "heal_debt": None,
}


def test_the_list_of_drives_fits_80_columns(monkeypatch, capsys):
    monkeypatch.setattr(table, "_width", lambda: 80)
    render_drives.drives([ROW, OTHER])
    lines = capsys.readouterr().out.splitlines()
    assert max(map(len, lines)) <= 80
    assert lines[1].split()[:5] == ["79d8b4c0", "storage-12", "12/11", "rebuilding", "16"]
    assert lines[1].endswith("drive3")


@pytest.mark.parametrize(
    ("now", "then", "says"),
    [
        (1, 2, "set 12 may lose 1 more drive; then 2"),
        (0, 1, "may lose no other drive; then 1"),
        (-1, 1, "serves no writes until the new drive votes"),
    ],
)
def test_what_may_be_lost_meanwhile_is_told(capsys, now, then, says):
    planned = {
        "old": ROW,
        "new": None,
        "folder": "/mnt/new",
        "renews_index": False,
        "tolerates_drives": now,
        "tolerates_drives_then": then,
    }
    render_drives.replacements([planned], [], may_lose_data=False)
    assert says in capsys.readouterr().out


def test_what_may_be_lost_while_a_node_is_retired_is_told(capsys):
    dead = {
        "places": 2,
        "weak_sets": [{"set_id": 3, "tolerates": 0, "tolerates_then": 2}],
    }
    render_drives.leaving("7", [dead])
    said = " ".join(capsys.readouterr().out.split())
    assert "Until the new drives are filled, set 3 may lose no other drive; then 2." in said
    render_drives.leaving("7", [dead | {"weak_sets": []}])
    assert "serve their data until the new ones have all of it" in capsys.readouterr().out
