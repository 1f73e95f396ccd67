"""Measures how much one limping drive of six slows the requests of a single client, in turn with MinIO.

Two equal stores run on model disks (tests/disks) that answer at once. In one of them, a disk of the client's node takes
0.2 to 2 seconds for each read and each flush. They take short turns, so that other programs disturb both alike. It
needs root.
"""

import contextlib
import itertools
import json
import random
import statistics
import tempfile
import time
from collections import defaultdict
from pathlib import Path

import attrs

from tests.bench.core import KIB, MIB
from tests.bench.disk_servers import SERVERS
from tests.bench.paired import format_figure
from tests.bench.versus import MINIO, OURS
from tests.support.disks.bucket import BUCKET
from tests.support.disks.namespace import enter_mount_namespace
from tests.support.disks.store import Shape
from tests.support.e2e.client import client_of
from tests.support.e2e.process_usage import OtherWork

CASES = {"one-node": Shape(), "three-nodes": Shape(nodes=3)}
_LIMP_SECONDS = 2.0
_MAX_RATIO = 1.5  # of the median beside the limping drive to that with healthy drives
_TURN_SECONDS = 0.25
_LISTED_KEYS = 100
_SMALL, _LARGE = random.randbytes(4 * KIB), random.randbytes(MIB)


@attrs.frozen
class Sample:
    """The median milliseconds of one kind of request on one store."""

    healthy_ms: float
    limping_ms: float


def compare(chosen, pairs, *, with_minio, is_quick):
    """Measures each case on new stores, alternating which goes first, and prints a table."""
    enter_mount_namespace()
    servers = [OURS, MINIO] if with_minio else [OURS]
    samples, others = defaultdict(list), OtherWork()
    for number in pairs:
        for case, server in itertools.product(chosen, servers if number % 2 else servers[::-1]):
            for request, sample in _measure(server, CASES[case], 10 if is_quick else 25).items():
                samples[case, request, server].append(sample)
                line = {"case": case, "server": server, "request": request}
                print(json.dumps(line | attrs.asdict(sample)), flush=True)
    print(
        f"\nMedians of {number} runs. Other programs had {others.share():.0%} of the processors' time.\n"
    )
    print(_make_table(samples))


def _measure(server, shape, seconds):
    """Returns a Sample for each kind of request, after two stores have taken turns for `seconds`."""
    with contextlib.ExitStack() as stack:
        healthy, limping = _Subject(stack, server, shape), _Subject(stack, server, shape)
        control = limping.store.disks[0].control
        control.limp_seconds = _LIMP_SECONDS
        stack.callback(setattr, control, "limp_seconds", 0)
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            healthy.take_turn()
            limping.take_turn()
        # A store that has given the drive up would show nothing about a limping one.
        assert not any("DriveTakenOut" in node.log.read_text() for node in limping.store.nodes)
    return {
        request: Sample(healthy.median_ms(request), limping.median_ms(request))
        for request in healthy.durations
    }


class _Subject:
    """A new store with its client, and the seconds that each kind of request has taken."""

    def __init__(self, stack, server, shape):
        root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.store = SERVERS[server](stack, root, shape)
        self.durations = defaultdict(list)
        self._numbers = itertools.count()
        self._client = stack.enter_context(client_of(self.store.nodes[0]))
        self._client.connection.timeout = 120
        for number in range(_LISTED_KEYS):
            _time_request(self._client, "PUT", f"listed/{number}", _SMALL)

    def take_turn(self):
        """Sends rounds of requests for _TURN_SECONDS, or a single one if that takes longer."""
        deadline = time.monotonic() + _TURN_SECONDS
        while time.monotonic() < deadline:
            self._send_round(f"new/{next(self._numbers)}")
            time.sleep(0.05)  # the model disks are in memory, which the objects must not fill

    def _send_round(self, key):
        """Each read follows a write, which a limping drive has yet to make durable."""
        requests = {
            "PUT 4 KiB": ("PUT", key, _SMALL),
            "GET 4 KiB": ("GET", key),
            "DELETE": ("DELETE", key),
            f"LIST {_LISTED_KEYS} keys": ("GET", "", b"", "list-type=2&prefix=listed%2F"),
            "PUT 1 MiB": ("PUT", f"{key}-large", _LARGE),
        }
        for name, request in requests.items():
            self.durations[name].append(_time_request(self._client, *request))

    def median_ms(self, request):
        """Returns the median duration of one kind of request."""
        return 1e3 * statistics.median(self.durations[request])


def _time_request(client, method, key, body=b"", query=""):
    """Returns the seconds that a request has taken. Fails unless it succeeds."""
    begun = time.perf_counter()
    status, _, answer = client.ask(method, f"/{BUCKET}/{key}", body, query)
    assert status < 300, (method, key, status, answer)
    return time.perf_counter() - begun


def _make_table(samples):
    lines = [
        "| case | request | store | healthy, ms | limping, ms | ratio | least … most | floor |",
        "|---|---|---|---:|---:|---:|---:|---|",
    ]
    for (case, request, server), runs in samples.items():
        ratios = [run.limping_ms / run.healthy_ms for run in runs]
        ratio = statistics.median(ratios)
        healthy_ms = statistics.median(run.healthy_ms for run in runs)
        limping_ms = statistics.median(run.limping_ms for run in runs)
        cells = [case, request, server, *map(format_figure, (healthy_ms, limping_ms, ratio))]
        cells.append(f"{format_figure(min(ratios))} … {format_figure(max(ratios))}")
        verdict = "reached" if ratio <= _MAX_RATIO else "missed"
        cells.append(f"≤ {_MAX_RATIO}: {verdict}" if server == OURS else "")
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)
