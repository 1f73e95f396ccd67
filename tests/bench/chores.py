"""Measures what operators and applications do besides PUTs and GETs: commands, copies, completions and an outage."""

import os
import re
import resource
import subprocess
import sys
import time

from tests.bench.core import KIB, MIB
from tests.bench.report import Row
from tests.support.e2e.client import client_of
from tests.support.e2e.process_usage import exact_cpu_seconds, family
from tests.support.s3.multipart import listing

_PARTS = 8
_SETTLE_SECONDS = 120  # until the node is offline, and the scans that its loss has hurried are over


def chores(bench):
    """Reports CPU time. That of a command includes the node's."""
    with bench.fresh_node(needed_bytes=600 * MIB) as loaded:
        _measure_commands(bench, loaded)
        with client_of(loaded.node) as client:
            _measure_copies(bench, loaded.node, client)
    with bench.fresh_cluster() as loaded:
        _measure_outage(bench, loaded)


def _count_cpu_us(nodes, work, times=1):
    """Returns the CPU time of one call of `work`, in the nodes and in the commands that it runs."""

    def read():
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        pids = [pid for node in nodes for pid in family(node.process.pid)]
        return commands.ru_utime + commands.ru_stime + sum(map(exact_cpu_seconds, pids))

    before = read()
    for _ in range(times):
        work()
    return round((read() - before) / times * 1e6)


def _measure_commands(bench, loaded):
    node = loaded.node

    def measure(times, *words):
        command = [sys.executable, "-m", "storectl", *words, "--state", node.state]

        def run():
            subprocess.run(command, cwd=node.source, check=True, capture_output=True)

        run()  # compiles its modules
        return _count_cpu_us([node], run, times)

    cpu_us = measure(9, "cluster", "status")
    bench.add(Row(row="chores.status", case="`cluster status`", cpu_us=cpu_us))
    for number in range(400):
        loaded.ask("PUT", f"/bucket-{number}")
    cpu_us = measure(1, "export")
    bench.add(Row(row="chores.export", case="`export` of 400 buckets", cpu_us=cpu_us))


def _measure_copies(bench, node, client):
    def ask(*request, **more):
        status, headers, answer = client.ask(*request, **more)
        assert status == 200, answer
        return headers, answer.decode()

    ask("PUT", "/bench/source", os.urandom(16 * MIB))
    source = {"x-amz-copy-source": "/bench/source"}
    cpu_us = _count_cpu_us([node], lambda: ask("PUT", "/bench/copy", headers=source), 8)
    bench.add(Row(row="chores.copy", case="CopyObject 16 MiB", cpu_us=cpu_us))

    part = os.urandom(5 * MIB)
    completions = []
    for _ in range(5):
        upload = re.search("<UploadId>(.*?)<", ask("POST", "/bench/parts", query="uploads=")[1])[1]
        query = f"uploadId={upload}"
        etags = [
            (number, ask("PUT", "/bench/parts", part, f"partNumber={number}&{query}")[0]["etag"])
            for number in range(1, _PARTS + 1)
        ]
        completions.append((listing(*etags), query))
    cpu_us = _count_cpu_us([node], lambda: ask("POST", "/bench/parts", *completions.pop()), 5)
    bench.add(Row(row="chores.complete", case=f"completion of {_PARTS} parts", cpu_us=cpu_us))


def _measure_outage(bench, loaded):
    first, second, third = loaded.node, *loaded.peers

    def measure_rest(prefix):
        loaded.put_many(prefix, 60, 100 * KIB, 3)
        time.sleep(_SETTLE_SECONDS)
        return _count_cpu_us([first, second], lambda: time.sleep(1), 60)

    healthy_us = measure_rest("before-")
    third.kill()
    loaded.peers = [second]
    outage_us = measure_rest("during-")
    bench.add(
        Row(
            row="chores.outage", case="a second of rest of two nodes, while the third is down", cpu_us=outage_us,
            ratio=round(healthy_us / outage_us, 2), baseline=f"all healthy: {healthy_us} µs",
        )
    )  # fmt: skip
