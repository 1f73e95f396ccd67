"""The log never stops the node, whatever its reader does, and clients cannot forge its lines."""

import json
import os
import resource
import subprocess
import sys
import threading

import pytest
from hypothesis import example, given, strategies as st

from cli.serve.log import Log
from cluster.base.line_writer import LineWriter
from cluster.healing.rebalance.rebalancer import RebuildRefused
from s3.service import Failure
from tests.support.s3.answered_requests import answered

FORGED = 'k\n2026-01-01T00:00:00.000+00:00 listening endpoint=evil status=200 "x" \x1b[2J\u2028\x85'


def written(*events, as_json):
    """Returns the output of a log for these events."""
    source, sink = os.pipe()
    log = Log(as_json=as_json, requests="all", fd=sink)
    for event in events:
        log(event)
    log.close()
    os.close(sink)
    with os.fdopen(source, encoding="utf-8") as file:
        return file.read()


class NotingWriter(LineWriter):
    """Lets a test wait until lines could not be written."""

    def __init__(self, fd):
        self._loss = threading.Event()
        super().__init__(fd, self._tell)

    def _tell(self, count):
        self._loss.set()
        return f"{count} lost\n"

    def await_loss(self):
        assert self._loss.wait(30)


def read_all(source, into):
    while data := os.read(source, 1 << 16):
        into.append(data)


@given(st.text(st.characters(blacklist_categories=())))
@example(FORGED)
def test_no_text_ends_a_line_or_passes_for_another_field(text):
    event = answered(key=text)
    plain = written(event, as_json=False)
    assert plain.splitlines() == [plain[:-1]]
    assert plain[:-1].isprintable()
    if '"' not in text:
        assert " status=200" not in plain.split(' key="')[0].split(" access_key=")[0]
    shown = written(event, as_json=True)
    assert shown.splitlines() == [shown[:-1]]
    assert json.loads(shown)["key"] == text


def test_the_ids_in_a_collection_are_shown_in_hex():
    event = RebuildRefused((b"\x01\xab", b"\xff\x00"), "no space")
    assert " drives=01ab,ff00 " in written(event, as_json=False)
    assert json.loads(written(event, as_json=True))["drives"] == ["01ab", "ff00"]


def test_a_value_with_spaces_or_quotes_is_quoted():
    plain = written(answered(key='a" status=200 b="'), as_json=False)
    assert r' key="a\" status=200 b=\"" status=403 ' in plain


@pytest.mark.parametrize("as_json", [False, True])
def test_a_trace_stays_part_of_its_event(as_json):
    error = ValueError(FORGED)
    shown = written(Failure(request_id="1", error=error), as_json=as_json)
    first, *others = shown.splitlines()
    if as_json:
        assert not others
        assert "ValueError" in json.loads(first)["trace"]
    else:
        assert first.endswith("bug request_id=1 level=error")
        assert others
        assert all(line.startswith("    | ") and line.isprintable() for line in others)


def test_a_stalled_reader_blocks_no_writer_and_learns_how_much_it_missed():
    source, sink = os.pipe()
    log = Log(as_json=True, requests="all", fd=sink)
    event = answered(key="k" * 1000)
    for _ in range(5000):  # 6 MB: more than the pipe and the queue hold
        log(event)
    seen = []
    reader = threading.Thread(target=read_all, args=(source, seen))
    reader.start()
    log.close()
    os.close(sink)
    reader.join()
    os.close(source)
    rows = [json.loads(line) for line in b"".join(seen).splitlines()]
    lost = sum(row["lines"] for row in rows if row["event"] == "log_lines_lost")
    assert lost > 1000
    assert sum(row["event"] == "request" for row in rows) + lost == 5000


def test_a_reader_that_disconnects_blocks_no_writer_and_the_next_is_notified():
    source, sink = os.pipe()
    os.close(source)
    writer = NotingWriter(sink)
    writer.put("one\ntwo\n")
    writer.await_loss()
    source, new_sink = os.pipe()
    os.dup2(new_sink, sink)
    os.close(new_sink)
    writer.put("three\n")
    writer.close(30)
    os.close(sink)
    with os.fdopen(source) as file:
        assert sorted(file) == ["2 lost\n", "three\n"]


def test_a_full_disk_tears_one_line_and_none_after_it(tmp_path):
    path = tmp_path / "log"
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    with path.open("wb") as file:
        writer = NotingWriter(file.fileno())
        resource.setrlimit(resource.RLIMIT_FSIZE, (10, limits[1]))
        try:
            writer.put("whole\ntorn apart\n")
            writer.await_loss()
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        writer.put("next\n")
        writer.close(30)
    first, torn, *others = path.read_text().splitlines()
    assert (first, torn, sorted(others)) == ("whole", "torn", ["1 lost", "next"])


def test_lines_that_clients_cause_displace_no_events_of_the_node():
    source, sink = os.pipe()
    log = Log(as_json=False, requests="errors", fd=sink)
    for _ in range(3000):  # nobody reads yet
        log.line("SlowClientDisconnected", path="x" * 1000)
    log.line("DriveTakenOut", reason="y" * 2000)
    pieces = []
    reader = threading.Thread(target=read_all, args=(source, pieces))
    reader.start()
    log.close()
    os.close(sink)
    reader.join()
    os.close(source)
    assert b"log_lines_lost" in b"".join(pieces)
    assert b"DriveTakenOut" in b"".join(pieces)


def test_a_stop_does_not_wait_for_a_reader_that_stalls():
    source, sink = os.pipe()
    writer = LineWriter(sink, "{} lost\n".format)
    writer.put("x" * 200_000 + "\n")
    writer.close(0.1)
    assert writer._thread.is_alive()  # and was not waited for
    os.close(source)  # unblocks the thread
    writer.close(10)
    os.close(sink)


def test_an_uncaught_exception_is_logged_as_an_event():
    program = """
import threading
from cli.serve.log import open_log
class Loud:
    def __del__(self): raise ValueError("from a finalizer")
def fail(): raise ValueError("from a thread")
with open_log(as_json=True, requests="none"):
    Loud()
    thread = threading.Thread(target=fail)
    thread.start()
    thread.join()
"""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True
    )
    first, second = map(json.loads, done.stderr.splitlines())
    assert "from a finalizer" in first["trace"]
    assert "from a thread" in second["trace"]


def test_lines_of_several_workers_do_not_mix():
    source, sink = os.pipe()
    lines = [f"{letter * 700}\n" for letter in "abcd"]
    writers = [LineWriter(sink, str) for _ in lines]
    pieces = []
    reader = threading.Thread(target=read_all, args=(source, pieces))
    for _ in range(100):
        for writer, line in zip(writers, lines, strict=True):
            writer.put(line)
    reader.start()
    for writer in writers:
        writer.close(30)
    os.close(sink)
    reader.join()
    os.close(source)
    assert sorted(b"".join(pieces).decode().splitlines(keepends=True)) == sorted(lines * 100)


def test_each_line_of_a_gateway_has_its_number():
    source, sink = os.pipe()
    for as_json in (True, False):
        log = Log(as_json=as_json, requests="all", fd=sink, gateway=3)
        log.line("something")
        log.close()
    os.close(sink)
    with os.fdopen(source, encoding="utf-8") as file:
        first, second = file
    assert json.loads(first)["gateway"] == 3
    assert "gateway=3" in second


@pytest.mark.parametrize(
    ("operation", "status", "level"),
    [("Health", 503, "info"), ("Health", 500, "error"), ("GetObject", 503, "error")],
)
def test_a_failed_health_check_is_not_logged_as_an_error(operation, status, level):
    line = written(answered(operation=operation, status=status), as_json=True)
    assert json.loads(line)["level"] == level
