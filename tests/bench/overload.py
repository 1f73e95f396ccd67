"""Measures three nodes whose links are full, or that have no spare CPU, in turn with MinIO or another commit."""

import contextlib
import itertools
import json
import statistics
import tempfile
import time
from collections import Counter
from pathlib import Path

import attrs

from tests.bench.core import DRIVES, KIB, MIB
from tests.bench.paired import check_out, format_figure
from tests.bench.versus import MINIO, OURS
from tests.support.disks.namespace import enter_mount_namespace
from tests.support.e2e.process_usage import family, peak_rss_mib, reset_peak_rss
from tests.support.load.clients import OK, SLOW_DOWN, Clients, Request, count_bytes, create_bucket
from tests.support.load.machines import running_machines
from tests.support.load.switch import LINK_MBIT, open_switch
from tests.support.minio.cluster import running_minio_cluster

_MACHINES = 3
_SECONDS = 6  # in which requests begin
_STORED = {
    size: [Request("GET", f"stored-{size}/{number}", size) for number in range(count)]
    for size, count in ((4 * KIB, 1), (MIB, 13), (8 * MIB, 13))
}


@attrs.frozen
class Case:
    """Clients that all send one kind of request."""

    method: str
    size: int
    clients: int
    has_limited_links: bool = True

    def requests(self, client):
        """Yields the requests of one client, without end."""
        for number in itertools.count(client):
            if self.method == "PUT":
                yield Request("PUT", f"{client}/{time.monotonic_ns()}", self.size)
            else:
                yield _STORED[self.size][number % len(_STORED[self.size])]


# GETs come first, because a store may have repairs to do after the PUTs.
CASES = {
    f"{method.lower()}-{mib}m-{clients}": Case(method, mib * MIB, clients)
    for method in ("GET", "PUT")
    for mib, clients in ((1, 6), (1, 16), (1, 40), (8, 6), (8, 40))
} | {f"cpu-{n}": Case("PUT", 8 * MIB, n, has_limited_links=False) for n in (10, 100, 300)}


@attrs.frozen
class Sample:
    """The figures of one case on one store, in the order of _COLUMNS."""

    rate: float
    sent: float
    bystander: float
    memory: int
    failed: int
    slow_downs: int


_COLUMNS = "MiB/s", "bytes sent for each", "bystander, s", "peak MiB", "failed", "SlowDown"


def compare(chosen, other, scratch, pairs):
    """Prints the figures and their floors. `other` is "minio", a commit or None.

    Returns the samples by store and case, and whether a request to this checkout has failed.
    """
    enter_mount_namespace()  # its watchdog ends the servers if this process is killed
    sources = {OURS: None}
    if other == "minio":
        sources[MINIO] = None
    elif other:
        sources[check_out(other, scratch / "base")] = scratch / "base"
    samples = {server: {} for server in sources}
    for number in pairs:
        order = sources if number % 2 else reversed(sources)
        for is_limited, server in itertools.product((True, False), order):
            names = [name for name in chosen if CASES[name].has_limited_links == is_limited]
            if not names or (server == MINIO and not is_limited):  # it would need 6 GiB of memory
                continue
            with _running_store(server, sources[server], scratch) as (switch, nodes):
                for name in names:
                    sample, outcomes = _measure(CASES[name], switch, nodes)
                    samples[server].setdefault(name, []).append(sample)
                    line = {"server": server, "case": name, "outcomes": outcomes}
                    print(json.dumps(line | attrs.asdict(sample)), flush=True)
    medians = {
        server: {name: _median(runs) for name, runs in cases.items()}
        for server, cases in samples.items()
    }
    print(f"\nMedians of {number} runs.\n\n{_figures_table(medians)}\n\n{_floors_table(medians)}")
    return samples, any(run.failed for runs in samples[OURS].values() for run in runs)


@contextlib.contextmanager
def _running_store(server, source, scratch):
    with contextlib.ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=scratch)))
        switch = stack.enter_context(open_switch(_MACHINES))
        if server == MINIO:
            addresses = [f"{switch.place(n).host}:9000" for n in range(_MACHINES)]
            keys = "benchmark", "benchmark-secret"
            nodes = stack.enter_context(
                running_minio_cluster(
                    root, addresses, keys, wrapper_of=lambda n: switch.place(n).wrapper
                )
            )
            for node in nodes:
                node.wait_ready(root, DRIVES)
        else:
            nodes = stack.enter_context(running_machines(root, switch, _MACHINES, source))
        create_bucket(nodes[0])
        puts = [[attrs.evolve(get, method="PUT") for get in gets] for gets in _STORED.values()]
        outcomes = {reply.outcome for reply in Clients(nodes, puts).run_all()}
        assert outcomes == {OK}, outcomes
        yield switch, nodes


def _measure(case, switch, nodes):
    """Returns a Sample, and the number of requests with each outcome."""
    clients = Clients(nodes, [case.requests(number) for number in range(case.clients)])
    bystander = Clients(nodes, [itertools.cycle(_STORED[4 * KIB])], pause_seconds=0.5)
    for pid in _processes_of(nodes):
        reset_peak_rss(pid)
    limits = switch.limited([LINK_MBIT] * _MACHINES)
    with limits if case.has_limited_links else contextlib.nullcontext(), bystander.running():
        began, sent_before = time.monotonic(), switch.sent_bytes()
        with clients.running():
            time.sleep(_SECONDS)
        seconds, sent = time.monotonic() - began, switch.sent_bytes() - sent_before
    outcomes = Counter(reply.outcome for reply in clients.replies + bystander.replies)
    payload = count_bytes(clients.replies)
    assert payload, outcomes
    sample = Sample(
        rate=payload / MIB / seconds,
        sent=sent / payload,
        bystander=max(reply.seconds for reply in bystander.replies),
        memory=sum(map(peak_rss_mib, _processes_of(nodes))),
        failed=outcomes.total() - outcomes[OK] - outcomes[SLOW_DOWN],
        slow_downs=outcomes[SLOW_DOWN],
    )
    return sample, outcomes


def _processes_of(nodes):
    return [pid for node in nodes for pid in family(node.process.pid)]


def _median(samples):
    return Sample(*map(statistics.median, zip(*map(attrs.astuple, samples), strict=True)))


def _figures_table(medians):
    lines = [f"| case | store | {' | '.join(_COLUMNS)} |", "|---|---|" + "---:|" * len(_COLUMNS)]
    for name, server in itertools.product(medians[OURS], medians):
        if sample := medians[server].get(name):
            figures = " | ".join(map(format_figure, attrs.astuple(sample)))
            lines.append(f"| {name} | {server} | {figures} |")
    return "\n".join(lines)


def _floors_table(medians):
    """Returns a Markdown table of the figures that have a floor. `medians` has Samples by store and case."""
    lines = ["| figure | value | floor |", "|---|---:|---|"]
    for title, value, sign, floor in _find_floors(medians):
        is_reached = value >= floor if sign == "≥" else value <= floor
        verdict = "reached" if is_reached else "missed"
        lines.append(f"| {title} | {value:.3f} | {sign} {floor:g}: {verdict} |")
    return "\n".join(lines)


def _find_floors(medians):
    ours = medians[OURS]
    for other in medians.keys() - {OURS}:
        floor = 1 if other == MINIO else 0.9
        for name, theirs in medians[other].items():
            yield f"{name}: rate ÷ {other}", ours[name].rate / theirs.rate, "≥", floor
        if other != MINIO:
            here, base = (max(one.memory for one in medians[x].values()) for x in (OURS, other))
            yield f"peak memory ÷ {other}", here / base, "≤", 1
    for name, sample in ours.items():
        if CASES[name].method == "GET":
            yield f"{name}: bytes sent for each", sample.sent, "≤", 1.6
        elif name in {"put-1m-40", "put-8m-40"}:
            yield f"{name}: a bystander's longest GET, s", sample.bystander, "≤", 1
        elif name in {"cpu-100", "cpu-300"} and "cpu-10" in ours:
            yield f"{name}: rate ÷ cpu-10", sample.rate / ours["cpu-10"].rate, "≥", 0.9
