"""The audit log delivers every record once its target works, and accounts for each one that it cannot deliver."""

import json
import re
import threading
from datetime import UTC, datetime

import msgspec.inspect
import pytest

from cli.serve.operations import node_operations
from cluster.base.errors import ConfigError
from cluster.base.printable_json import printable_json
from cluster.state.config import Config
from ext.audit.log import (
    AuditQueue,
    AuditRecordsLost,
    AuditTargetFails,
    AuditTargetWorks,
)
from ext.audit.targets import AuditFile, AuditWebhook, check_audit_settings
from tests.support.cli.audit_collector import running_collector
from tests.support.waiting import block_until


def now():
    return datetime.now(UTC)


def line(number):
    return b'{"n":%d}\n' % number


def open_queue(target, events, **options):
    return AuditQueue(
        target, events.append, now, lambda count, _: b'{"lost":%d}\n' % count, **options
    )


def close(queue):
    queue.stop()
    queue.join(60)


def test_writers_that_share_a_file_rotate_it_without_losing_or_tearing_a_line(tmp_path):
    in_step = threading.Barrier(4)  # or three writers could finish while the fourth is rotating

    def write(first):
        target = AuditFile(tmp_path / "audit", 500, 1000)  # its own descriptor, as in a process
        for number in range(first, 2000, 20):
            in_step.wait(60)
            target.write(b"".join(map(line, range(number, number + 5))))
        target.close()

    writers = [threading.Thread(target=write, args=(first,)) for first in (0, 5, 10, 15)]
    for step in (threading.Thread.start, threading.Thread.join):
        list(map(step, writers))
    files = list(tmp_path.iterdir())
    assert len(files) > 5
    found = [json.loads(one)["n"] for file in files for one in file.read_bytes().splitlines()]
    assert sorted(found) == list(range(2000))


def test_only_the_newest_rotated_files_are_kept_and_a_renamed_file_is_left(tmp_path):
    target = AuditFile(tmp_path / "audit", 1, 2)
    for number in range(5):
        target.write(line(number))
    (tmp_path / "audit").rename(tmp_path / "moved")
    target.write(line(5))
    target.close()
    assert {file.name: file.read_bytes() for file in tmp_path.iterdir()} == {
        "audit": line(5),
        "moved": line(4),
        "audit.1": line(3),
        "audit.2": line(2),
    }
    assert (tmp_path / "audit").stat().st_mode & 0o077 == 0


def test_records_wait_for_a_file_that_cannot_be_written(tmp_path):
    events, path = [], tmp_path / "later" / "audit"
    queue = open_queue(AuditFile(path, 0, 1), events)
    queue.put(line(1))
    block_until(lambda: queue.problem)
    path.parent.mkdir()
    block_until(lambda: not queue.problem)
    close(queue)
    assert path.read_bytes() == line(1)
    assert [type(event) for event in events] == [AuditTargetFails, AuditTargetWorks]


@pytest.mark.parametrize("proxy", ["gopher://user:secret@proxy", "http://proxy:port"])
def test_an_unusable_proxy_is_a_failure_of_the_webhook(monkeypatch, proxy):
    """Any other error would end the thread that delivers the records."""
    monkeypatch.setenv("https_proxy", proxy)
    with pytest.raises(OSError, match=r"^audit\.example: the proxy .* cannot be used$"):
        AuditWebhook("https://audit.example/", "").write(line(0))


def test_a_webhook_that_is_down_gets_the_buffer_and_the_number_of_losses_later(tmp_path):
    events, token = [], tmp_path / "token"
    token.write_text("sesame\n")
    with running_collector() as server:
        server.status = 503
        queue = open_queue(AuditWebhook(server.url, str(token)), events, capacity=5 * len(line(0)))
        for number in range(9):
            queue.put(line(number))
        block_until(lambda: AuditRecordsLost("webhook", 4) in events)
        server.status = 200
        block_until(lambda: not queue.problem)
        queue.put(line(9))
        close(queue)
    assert server.records == [*({"n": n} for n in range(5)), {"lost": 4}, {"n": 9}]
    assert server.tokens == {"Bearer sesame"}
    assert "503" in events[0].reason
    assert "hidden" not in str(events)


def test_a_batch_that_can_never_be_accepted_does_not_block_later_ones():
    events = []
    with running_collector() as server:
        server.status = 413
        queue = open_queue(AuditWebhook(server.url, ""), events)
        queue.put(line(1))
        block_until(lambda: queue.lost)
        server.status = 200
        queue.put(line(2))
        close(queue)
    assert {"n": 2} in server.records
    assert {"n": 1} not in server.records
    assert AuditRecordsLost("webhook", 1) in events


def test_what_cannot_be_delivered_at_the_end_is_reported():
    events = []
    with running_collector() as server:
        pass
    queue = open_queue(AuditWebhook(server.url, ""), events)
    queue.put(line(1))
    close(queue)
    assert events[-1] == AuditRecordsLost("webhook", 1)


@pytest.mark.parametrize(
    "settings",
    [
        {"audit_file": "/no/such/directory/audit"},
        {"audit_webhook": "logs.example.com"},
        {"audit_webhook": "https://ann:hidden@logs.example.com"},
        {"audit_webhook": "https://logs.example.com:port/hidden"},
        {"audit_webhook": "https://logs.example.com", "audit_webhook_token_file": "/no/such/file"},
    ],
)
def test_settings_that_cannot_work_are_refused(settings):
    with pytest.raises(ConfigError, match=r"audit\.") as caught:
        check_audit_settings(Config(**settings))
    assert "hidden" not in str(caught.value)


def test_no_operation_has_a_secret_field_that_would_be_recorded():
    def names_in(field):
        """Returns the name of a field, and those of all structs within it."""
        return [field.name, *re.findall(r"Field\(name='(\w+)'", repr(field.type))]

    exposed = [
        f"{operation.request.__name__}.{name}"
        for operation in node_operations()
        for field in msgspec.inspect.type_info(operation.request).fields
        if field.name not in operation.request.unlogged
        for name in names_in(field)
        if re.search(r"secret|password|passphrase|bearer|token$", name)
    ]
    assert exposed == []


def test_a_key_can_neither_end_a_line_nor_control_a_terminal():
    key = "ü\u2028\x85\x9b\u202e\x7f\U000e0001\n"
    text = printable_json({"key": key})
    assert (text.isprintable(), json.loads(text), "ü" in text) == (True, {"key": key}, True)


def test_the_note_of_a_loss_reaches_back_to_the_first_dropped_record(tmp_path):
    path, events, gaps = tmp_path / "later" / "audit", [], []

    def note(_count, since):
        gaps.append(since)
        return b"lost\n"

    queue = AuditQueue(AuditFile(path, 0, 0), events.append, now, note, capacity=1)
    queue.put(line(0))
    block_until(lambda: queue.problem)
    failing = now()
    queue.put(line(1))
    path.parent.mkdir()
    block_until(lambda: queue.is_settled)
    close(queue)
    assert gaps[-1] < failing
