"""Measures the CPU time and the peak memory of a backup from one node to another.

    python -m tests.bench.backup growth 10000 100000
    python -m tests.bench.backup mirror PATH_OF_MC [ROUNDS [OBJECTS]]

`growth` runs a first and a repeated backup for each number of versions, with two versions of 100 bytes in each key.
`mirror` lets a first backup and `mc mirror` take turns in copying objects of 4 KiB. Each node has one drive.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.bench.rewind import send_all
from tests.support.e2e.node import running_node
from tests.support.e2e.process_usage import cpu_seconds, peak_rss_mib
from tests.support.metrics.scraping import Scraper, create_token
from tests.support.migrate.stores import migration


@contextmanager
def new_node():
    with (
        tempfile.TemporaryDirectory() as root,
        running_node(Path(root), drives=1, arguments=("--admin-listen", "127.0.0.1:0")) as node,
    ):
        (node.root / "token").write_text(create_token(node, "admin:GetMetrics"))
        yield node


def scraper_of(node):
    return Scraper(node, (node.root / "token").read_text())


def usage_of(nodes):
    requests = sum(scraper_of(node).value("s3_requests_total") or 0 for node in nodes)
    return [*(cpu_seconds(node.process.pid) for node in nodes), requests]


def measure(command, *nodes):
    before, peak_mib = usage_of(nodes), 0
    with subprocess.Popen(**command, stdout=subprocess.DEVNULL) as process:
        # The peak that wait4 reports would include the memory of this process.
        while not (ended := os.wait4(process.pid, os.WNOHANG))[0]:
            with suppress(OSError, LookupError, StopIteration, TypeError):  # it is ending
                peak_mib = peak_rss_mib(process.pid)
            time.sleep(0.1)
    _, status, usage = ended
    assert status == 0
    source, target, requests = (new - old for new, old in zip(usage_of(nodes), before, strict=True))
    own = usage.ru_utime + usage.ru_stime
    seconds = {"command": own, "source": source, "target": target, "all": own + source + target}
    rounded = {name: round(value, 1) for name, value in seconds.items()}
    return {"cpu_seconds": rounded, "command_peak_mib": peak_mib, "requests": int(requests)}


def backup(source, target):
    return migration(source, target, "--whole-store", "--delete")


def growth(*sizes):
    for versions in map(int, sizes):
        with new_node() as source, new_node() as target:
            assert source.storectl("bucket", "create", "files", "--versioning").returncode == 0
            for body in bytes(100), b"x" * 100:
                send_all(source, "PUT", range(versions // 2), body)
            for run in "first", "repeated":
                figures = measure(backup(source, target), source, target)
                print(json.dumps({"versions": versions, "run": run} | figures), flush=True)


def mirror(mc, rounds=3, objects=10_000):
    def mc_mirror(source, target):
        assert target.storectl("bucket", "create", "files").returncode == 0
        environment = {"HOME": str(target.root), "PATH": os.environ["PATH"], "MC_UPDATE": "off"}
        for name, node in ("old", source), ("new", target):
            keys = f"//{node.access_key}:{node.secret_key}@"
            environment[f"MC_HOST_{name}"] = node.endpoint.replace("//", keys)
        return {"args": [mc, "mirror", "-q", "old/files", "new/files"], "env": environment}

    with new_node() as source:
        assert source.storectl("bucket", "create", "files").returncode == 0
        send_all(source, "PUT", range(int(objects)), os.urandom(4096))
        for tool in [backup, mc_mirror] * int(rounds):
            with new_node() as target:
                figures = measure(tool(source, target), source, target)
            print(json.dumps({"tool": tool.__name__} | figures), flush=True)


if __name__ == "__main__":
    {"growth": growth, "mirror": mirror}[sys.argv[1]](*sys.argv[2:])
