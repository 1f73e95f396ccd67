"""The list of drives fits into 80 columns, and the effects of a replacement are explained."""

import pytest
from msgspec.structs import replace

from cli.output import drives as output
from cluster.admin.api.drives import ReplacementPlan, ReplacementPlans
from cluster.admin.api.nodes import DegradedSet, NodeRetirement
from tests.cli.output.drive_rows import ROW
from tests.cli.output.terminal import on_terminal

OTHER = replace(
    ROW, node=5, node_name="storage-5", machine="node 5", set=None, state="missing", total_bytes=None,
    missing_shards=None,
)  # fmt: skip


@pytest.mark.parametrize("is_summary", [False, True])
def test_the_list_of_drives_fits_80_columns(monkeypatch, is_summary):
    lines = on_terminal(
        monkeypatch, lambda: output.print_drives([ROW, OTHER], is_summary=is_summary)
    )
    assert max(map(len, lines)) <= 80
    assert lines[1].split()[:3] == ["79d8b4c0", "storage-12", "rebuilding"]
    assert lines[1].endswith("drive3")


def test_drives_are_grouped_by_node(monkeypatch):
    lines = on_terminal(monkeypatch, lambda: output.print_drives([OTHER, ROW, OTHER]))
    assert [line.split()[1] for line in lines[1:]] == ["storage-12", "storage-5", "storage-5"]


@pytest.mark.parametrize(
    ("changes", "message", "units"),
    [
        ({}, "copying object metadata", None),
        ({"votes": True, "missing_shards": None}, "looking for missing shards", None),
        ({"votes": True, "missing_shards": 0}, "looking for missing shards", None),
        ({"votes": True}, "shards to rebuild: 12,345", 12345),
        ({"state": "missing", "reason": "mount it"}, "waiting, because the new drive is missing: mount it", None),
    ],
)  # fmt: skip
def test_a_rebuild_shows_its_progress(changes, message, units):
    assert output.describe_rebuild(replace(ROW, **changes)) == (message, units)


@pytest.mark.parametrize(
    ("now", "then", "message"),
    [
        (1, 2, "the affected data can lose 1 more drive; afterwards 2"),
        (0, 1, "can lose no other drive; afterwards 1"),
        (-1, 1, "cannot be written until the new drive votes"),
    ],
)
def test_the_fault_tolerance_during_a_replacement_is_shown(capsys, now, then, message):
    plan = ReplacementPlan(
        old=ROW, new=None, directory="/mnt/new", node=5, node_name="storage-5", renews_index=False,
        tolerates_drives=now, tolerates_drives_then=then,
    )  # fmt: skip
    output.print_replacement_plans(ReplacementPlans([plan], []), may_lose_data=False)
    printed = capsys.readouterr().out
    assert message in printed
    assert "/mnt/new of node storage-5" in printed


def test_the_fault_tolerance_during_a_node_retirement_is_shown(capsys):
    plan = NodeRetirement(
        node=7, name="7", positions=2, is_draining=False, is_empty=False, degraded_sets=[DegradedSet(0, 2)]
    )  # fmt: skip
    output.print_node_retirement("7", [plan])
    assert "the affected data can lose no other drive; afterwards 2." in capsys.readouterr().out
    output.print_node_retirement("7", [replace(plan, degraded_sets=[])])
    assert "serve their data until the others have all of it" in capsys.readouterr().out
