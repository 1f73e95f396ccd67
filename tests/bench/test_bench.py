"""The benchmark harness checks its targets, measures the right device, and neither hangs nor leaves anything behind."""

import contextlib
import json
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import xml.etree.ElementTree as ET
from pathlib import Path

import pytest

import cli
from s3.signatures.sigv4 import signing_key
from tests.bench.__main__ import CASES, main, run_cases
from tests.bench.aims import AIMS, CPU_AIMS, CPU_LIMITS, FLOORS, aim_text
from tests.bench.chart import Bar, draw_chart
from tests.bench.chunked import ChunkedBody
from tests.bench.core import KIB, MIB, Bench, NoSpaceError
from tests.bench.heavy import _count_keys, fill_stopped
from tests.bench.load import run_load, signed
from tests.bench.paired import REQUIREMENTS, Pair, check_out, other_pins, summary
from tests.bench.report import COLUMNS, Row, json_line, table
from tests.bench.stream import get_stream, put_stream
from tests.bench.versus import Sample, cells_table, make_cells
from tests.support.checkout import ROOT
from tests.support.disks.fill import body_of, key_of
from tests.support.e2e.client import Client
from tests.support.e2e.process_usage import written_bytes
from tests.support.s3.signature_examples import SECRET
from tests.support.s3.trailer_example import CHECKSUM, DATA, SCOPE, SEED, TRAILER

DISKSTATS = """\
   7       0 loop0 4923 90 41826 206 307886 1611363 20851976 94558 0 47776 130213 0 0 0 0 186465 35448
 254       1 vda1 1 0 8 0 2 0 16 0 0 0 0 0 0 0 0 0 0
 254       0 vda 1713011 181033 27441562 344232 4470831 5609102 4000 1838401 0 584264 2544532 0 0 0 0 0 0
"""

# The workers of a load inherit their iterators, and take no lock of another thread.
pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork")


def put_row(**figures):
    return Row(row="small.put", case="PUT", **figures)


def test_a_row_exactly_at_its_bounds_meets_its_target():
    assert put_row(ratio=0.28, p99_ms=40, disk_kib=100).verdict == "reached"


@pytest.mark.parametrize(
    ("figures", "missed"),
    [
        ({"ratio": 0.27, "p99_ms": 40, "disk_kib": 100}, "missed: ratio"),
        ({"ratio": 0.28, "p99_ms": 41, "disk_kib": 100}, "missed: p99_ms"),
        ({"ratio": 0.1, "p99_ms": 41, "disk_kib": 101}, "missed: ratio, p99_ms, disk_kib"),
    ],
)
def test_a_missed_bound_is_named(figures, missed):
    assert put_row(**figures).verdict == missed


def test_a_row_must_measure_every_column_that_has_a_target():
    with pytest.raises(AssertionError):
        put_row(ratio=0.3, p99_ms=1)


def test_a_case_that_failed_still_names_its_targets():
    row = Row(row="small", case="small", error="NoSpaceError: not enough space")
    assert row.verdict == "FAILED: NoSpaceError: not enough space"
    assert (
        row.aim
        == "put: ratio ≥ 0.28, p99_ms ≤ 40, disk_kib ≤ 100; get: ratio ≥ 0.6; head: ratio ≥ 0.6"
    )


def test_every_case_has_targets_and_every_target_a_case_and_known_columns():
    assert {name.partition(".")[0] for name in AIMS} == set(CASES)
    assert {*FLOORS, *CPU_LIMITS, *CPU_AIMS} <= AIMS.keys()
    assert {column for aim in AIMS.values() for column in aim} <= set(COLUMNS)
    assert aim_text("middle.put") == "none set"


def test_lines_and_table_show_target_and_verdict():
    row = put_row(ratio=0.3, p99_ms=1, disk_kib=1, note="a note")
    line = json.loads(json_line(row))
    assert (line["verdict"], line["note"], line["seconds"]) == ("reached", "a note", None)
    header, _, cells = table([row]).splitlines()
    assert header.count("|") == cells.count("|") == len(COLUMNS) + 1
    assert "disk_kib ≤ 100 | reached |" in cells


def test_bytes_written_are_those_of_the_device_and_not_of_a_partition():
    assert written_bytes(DISKSTATS, 254, 0) == 4000 * 512
    assert written_bytes(DISKSTATS, 254, 1) == 16 * 512
    with pytest.raises(LookupError):
        written_bytes(DISKSTATS, 253, 0)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [(["--quick", "smal"], "unknown: smal"), (["--base=no-such", "small"], "no commit 'no-such'")],
)
def test_an_unknown_case_or_commit_is_refused(capsys, arguments, message):
    with pytest.raises(SystemExit) as ended:
        main(arguments)
    assert ended.value.code == 2
    assert message in capsys.readouterr().err


def test_without_free_space_a_case_says_so_and_leaves_nothing(tmp_path):
    bench = Bench(tmp_path, {}, True, 0.1)
    with (
        pytest.raises(NoSpaceError, match="not enough space"),
        bench.fresh_node(needed_bytes=1 << 60),
    ):
        pytest.fail("the case ran all the same")
    assert list(tmp_path.iterdir()) == []


def test_a_case_that_cannot_run_is_a_failure_of_the_run_and_a_row_of_the_table(tmp_path):
    bench = Bench(tmp_path / "gone", {}, True, 0.1)
    assert run_cases(bench, ["big", "small"]) == ["big", "small"]
    assert [row.row for row in bench.rows] == ["big", "small"]
    assert "FAILED: FileNotFoundError" in table(bench.rows)


def test_a_server_that_hangs_up_ends_the_load():
    with contextlib.closing(socket.create_server(("127.0.0.1", 0))) as server:

        def hang_up():
            server.accept()[0].close()

        threading.Thread(target=hang_up).start()
        endpoint = f"http://127.0.0.1:{server.getsockname()[1]}"
        request = signed(endpoint, ("AK", "secret"), "GET", "/bench/x")
        with pytest.raises(EOFError):
            run_load([endpoint], [[request]], seconds=5)


def test_chunks_are_signed_as_published():
    published = SCOPE, SEED
    body = ChunkedBody(b"a" * 66560, checksum=(b"x-amz-checksum-crc32c", CHECKSUM.encode()))
    key = signing_key(SECRET, "20130524", "us-east-1")
    sent = b"".join(body.buffers(key, "20130524T000000Z", *published))
    assert sent == DATA + TRAILER.encode()
    assert body.length == len(sent)


def of_pair(base, here):
    rows = [Row(row="middle.put", case="PUT", ops=ops, cpu_us=cpu) for ops, cpu in (base, here)]
    return Pair(*({row.row: row} for row in rows))


def test_pairs_are_compared_one_by_one():
    pairs = [
        of_pair((100, 50), (200, 40)),
        of_pair((10, 50), (10, 50)),
        of_pair((100, 50), (150, 60)),
    ]
    *_, line = summary(pairs, {}, {}).splitlines()
    assert line == "| PUT | 100 | 150 | 1.50 | 1.00 … 2.00 | 50 | 50 | 1.00 | 0.80 … 1.20 |  |"
    assert summary(pairs, {"middle.put": 1.5}, {}).endswith("| 1.5: reached |")
    assert summary(pairs, {"middle.put": 1.51}, {}).endswith("| 1.51: missed |")
    assert summary(pairs, {}, {"middle.put": 1}).endswith("| CPU ≤ 1 (aim): reached |")
    assert summary(pairs, {}, {"middle.put": 0.99}).endswith("| CPU ≤ 0.99 (aim): missed |")


def test_the_comparison_with_minio_shows_wins_and_losses():
    rates = {"PUT": [(100, 200), (50, 200), (300, 300)], "GET": [(400, 100)]}
    cells = make_cells(
        Sample(server, "one node", request, ops, 1, 2, 3, 4)
        for request, pairs in rates.items()
        for pair in pairs
        for server, ops in zip(("storectl", "MinIO"), pair, strict=True)
    )
    assert "| one node | PUT | 0.50 | 0.25 … 1.00 | 100 | 200 | 1 | 1 |" in cells_table(cells)
    bars = [Bar(request, *zip(*pairs, strict=True)) for request, pairs in rates.items()]
    chart = ET.fromstring(draw_chart({"one node": bars}, "a < b"))
    assert {"0.50×", "4.00×", "400 / 100", "a < b"} <= set(chart.itertext())
    loss, win = ({n: int(bar.get(n)) for n in ("x", "width")} for bar in chart.findall("*/{*}rect"))
    assert (loss["x"] + loss["width"], 2 * loss["width"]) == (win["x"], win["width"])


def test_a_failed_run_is_reported_and_gives_no_ratio():
    good = of_pair((1, 1), (1, 1))
    failed = {"middle": Row(row="middle", case="middle", error="EOFError: gone")}
    *_, line, _, reported = summary([good, Pair(failed, good.here)], {}, {}).splitlines()
    assert line.startswith("| PUT | 1 | 1 | 1.00 |")
    assert reported == "middle failed on base: EOFError: gone"
    assert "PUT" not in summary([Pair(failed, good.here)], {}, {})


def test_other_versions_of_dependencies_are_named():
    ours = "trio==0.30 \\\n    --hash=x\nh11==0.16.0 ; python_version > '3'\n"
    assert other_pins(ours.replace("0.30", "0.29"), ours) == ["trio==0.29"]
    assert other_pins(ours, ours) == []


def git(*arguments):
    subprocess.run(["git", "-c", "user.name=a", "-c", "user.email=a@b", *arguments], check=True)


@pytest.mark.long
@pytest.mark.e2e
def test_the_servers_of_another_commit_are_measured(tmp_path, monkeypatch):
    root = Path(cli.__file__).parents[1]
    repository = tmp_path / "repository"
    for package in ("cli", "cluster", "ext", "s3", "storectl"):
        shutil.copytree(root / package, repository / package)
    shutil.copy(root / REQUIREMENTS, repository)
    monkeypatch.chdir(repository)
    gateway = repository / "s3" / "service.py"
    text = gateway.read_text()
    gateway.write_text(text.replace('b"storectl"', 'b"another"'))
    for command in (["init", "-q"], ["add", "."], ["commit", "-qm", "another"]):
        git(*command)
    gateway.write_text(text)
    check_out("HEAD", tmp_path / "base")
    bench = Bench(tmp_path, {}, True, 0.1, source=tmp_path / "base")
    with bench.fresh_node(tls=True) as node:
        client = Client(node.node.endpoint, node.node.access_key, node.node.secret_key)
        _, headers, _ = client.ask("GET", "/bench")
        client.close()
        assert headers["server"] == "another"
        measured = node.put_many("chunked-", 8, MIB + 1, 4, in_chunks=True)
        assert measured.result.operations == 8
        assert len(node.ask("GET", "/bench/chunked-7")) == MIB + 1
    command = [sys.executable, "-m", "tests.bench", "--base=HEAD", "--minutes=0", "middle"]
    *_, line = subprocess.run(
        command, check=True, stdout=subprocess.PIPE, text=True
    ).stdout.splitlines()
    assert line.startswith("| PUT 64 KiB, 16 clients | ")
    assert list((repository / ".cache" / "bench").iterdir()) == []


@pytest.fixture
def disk_directory():
    """A directory on the project's disk, because many systems keep temporary files in memory."""
    cache = ROOT / ".cache"
    cache.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=cache) as directory:
        yield Path(directory)


@pytest.mark.long
@pytest.mark.e2e
def test_filled_keys_are_normal_objects_and_streams_round_trip(disk_directory):
    count = 1500  # more than one batch of the loader
    with Bench(disk_directory, {}, True, 0.1).fresh_node() as node:
        node.ask("PUT", "/filled")
        assert node.node.stop() == 0
        fill_stopped(node.node, "filled", count)
        node.node.start()
        assert _count_keys(node, "filled") == count
        for number in (0, 999, 1000, count - 1):
            assert node.ask("GET", f"/filled/{key_of(number).decode()}") == body_of(number)
        path = f"/filled/{key_of(7).decode()}"
        node.ask("PUT", path, b"another")
        assert node.ask("GET", path) == b"another"
        node.ask("DELETE", path)
        assert _count_keys(node, "filled") == count - 1
        status = json.loads(node.node.storectl("cluster", "status", "--json").stdout)
        assert [d["missing_shards"] for d in status["drives"]] == [0] * 6
        keys = node.node.access_key, node.node.secret_key
        size = (5 << 20) + 1  # blocks of the client, and a byte
        _, sent = put_stream(node.node.endpoint, keys, "/bench/stream", size)
        assert get_stream(node.node.endpoint, keys, "/bench/stream")[1:] == (size, sent)
        measured = node.put_many("few-", 40, 4 * KIB)
        assert measured.result.operations == 40
        assert measured.own > 6 * 4 * KIB
        directory = node.directory
    assert not directory.exists()
