"""The chaos command detects lost data, and touches no store that it did not create."""

import json
import random
import subprocess
import sys

import pytest
from hypothesis import given, strategies as st

from cli.chaos import faults, report
from cli.chaos.clients import ClientStats
from cli.chaos.messages import HttpReply
from cli.chaos.records import Records, Wrong, body_of
from cli.chaos.run import Fault, Verdict

OLD, NEW = (1, 100), (2, 200)


def records_after(*outcomes):
    """The records after these writes, with a GET's answer that matches each allowed content."""
    records = Records()
    for content, is_acknowledged, was_repeated in outcomes:
        records.written("k", content, is_acknowledged=is_acknowledged, was_repeated=was_repeated)
    return records


def bodies(*contents):
    return [None if content is None else body_of("k", content) for content in contents]


@pytest.mark.parametrize(
    ("outcomes", "right", "wrong"),
    [
        ([], [None], [OLD]),
        ([(OLD, True, False)], [OLD], [None, NEW]),
        ([(OLD, True, False), (NEW, True, False)], [NEW], [None, OLD]),
        ([(OLD, True, False), (NEW, False, False)], [OLD, NEW], [None]),
        ([(OLD, True, False), (None, True, False)], [None], [OLD]),
        ([(OLD, True, False), (None, False, True)], [None, OLD], [NEW]),
    ],
)
def test_only_acknowledged_or_possibly_applied_writes_are_accepted(outcomes, right, wrong):
    for contents, is_right in ((right, True), (wrong, False)):
        for content, body in zip(contents, bodies(*contents), strict=True):
            records = records_after(*outcomes)
            records.check_body("k", body)
            assert (not records.wrong) is is_right
            records = records_after(*outcomes)
            records.check_listing({} if content is None else {"k": content[1]})
            assert (not records.wrong) is is_right


@given(st.binary(max_size=300))
def test_different_bytes_are_reported_as_wrong(body):
    records = records_after((OLD, True, False))
    records.check_body("k", body)
    assert records.wrong == {"k": Wrong("k", f"{len(body)} wrong bytes")}


def test_a_key_of_unknown_state_is_not_written_again():
    assert records_after((OLD, True, False)).may_write("k")
    assert not records_after((OLD, False, False)).may_write("k")
    assert not records_after((OLD, True, True)).may_write("k")


def test_the_verdict_names_what_is_lost(capsys):
    stats = ClientStats()
    stats.add("put", 1.5, "")
    stats.add("get", 2.5, "status 503")
    verdict = Verdict(7, 60.0, stats, [Fault("kill node", "node 1", 5.0, 8.2, stats)], objects=9)
    assert verdict.is_good
    report.show_verdict(verdict)
    shown = capsys.readouterr().out
    assert "seed 7: passed" in shown
    assert "1 × get: status 503" in shown
    verdict.wrong.append(Wrong("0/1-0", "lost"))
    assert report.describe(verdict) | {"faults": []} == {
        "seed": 7, "seconds": 60.0, "good": False, "operations": {"put": 1, "get": 1},
        "errors": {"get: status 503": 1}, "longest_stall_seconds": 2.5, "version_operations": {}, "checked_keys": 9,
        "lost_or_wrong": [{"key": "0/1-0", "found": "lost"}], "faults": [],
    }  # fmt: skip
    json.dumps(report.describe(verdict))


def test_a_run_fails_if_the_store_never_recovers_fully():
    assert not Verdict(1, faults=[Fault("wipe drive", "", 1.0, None, ClientStats())]).is_good


def test_a_retry_counts_as_a_failure_only_during_a_planned_fault(capsys):
    stats = ClientStats()
    stats.add("get", 0.2, "", first_error="status 503")
    assert Verdict(1, faults=[Fault("kill node", "", 1.0, 1.0, stats.copy())]).is_good
    planned = Verdict(1, faults=[Fault("rolling restart", "", 1.0, 1.0, stats.copy(), True)])
    assert not planned.is_good
    report.show_verdict(planned)
    assert "1 × get: status 503" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("headers", "body", "has_failed"),
    [
        ({"transfer-encoding": "chunked"}, b"  <CopyObjectResult></CopyObjectResult>", False),
        ({"transfer-encoding": "chunked"}, b"  <Error><Code>SlowDown</Code></Error>", True),
        ({"content-length": "7"}, b"<Error>", False),  # the content of an object
    ],
)
def test_a_slow_copy_has_failed_only_if_its_body_says_so(headers, body, has_failed):
    assert HttpReply(200, body, headers).has_late_error == has_failed


@pytest.mark.parametrize("command", [["drive", "wipe", "d1"], ["node", "kill"]])
def test_a_foreign_store_is_not_touched(tmp_path, command):
    state = tmp_path / "state"
    state.mkdir()
    called = [sys.executable, "-m", "cli.main", "chaos", *command, "--state", str(state)]
    refused = subprocess.run(called, capture_output=True, text=True, check=False)
    assert refused.returncode == 3
    assert "--i-may-lose-data" in refused.stderr
    (tmp_path / faults.MARK).touch()
    allowed = subprocess.run(called, capture_output=True, text=True, check=False)
    assert allowed.returncode == 4  # no node runs there


def test_faults_of_directories(tmp_path):
    directory = tmp_path / "drive1"
    shard = directory / "shards" / "00" / "name.0"
    shard.parent.mkdir(parents=True)
    shard.write_bytes(bytes(1000))
    before = shard.stat()
    assert faults.corrupt_drive(directory, random.Random(1)) == 1
    after = shard.stat()
    assert (after.st_size, after.st_mtime_ns) == (before.st_size, before.st_mtime_ns)
    assert shard.read_bytes() != bytes(1000)
    faults.kill_drive(directory)
    assert not directory.exists()
    faults.return_drive(directory)
    assert shard.exists()
    faults.wipe_drive(directory)
    assert list(tmp_path.iterdir()) == [directory]
    assert not list(directory.iterdir())
