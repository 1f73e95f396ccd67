"""Measures the CPU time and the peak memory of `storectl bucket rewind`, in the node and in the command.

    python -m tests.bench.rewind 10000 100000

Each argument is a number of versions. A fifth of them are written after the time to which the bucket returns: half of
these overwrite a key, a quarter delete one, and a quarter add one. The node has one drive, and is restarted first.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

from cli.output.text import format_time
from tests.support.e2e.client import Client
from tests.support.e2e.node import UNFORKED, running_node
from tests.support.e2e.process_usage import cpu_seconds, peak_rss_mib

WRITERS = 16


def send_all(node, method, numbers, body=b"", bucket="files"):
    def send(share):
        with closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
            for number in share:
                assert client.ask(method, f"/{bucket}/{number:08}", body)[0] < 300

    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(send, [numbers[start::WRITERS] for start in range(WRITERS)]))


def measure(node, *options):
    command = [*UNFORKED, "bucket", "rewind", "files", "--state", str(node.state), *options]
    before = cpu_seconds(node.process.pid)
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    assert status == 0
    return {
        "node_cpu_seconds": round(cpu_seconds(node.process.pid) - before, 2),
        "node_peak_mib": peak_rss_mib(node.process.pid),
        "command_cpu_seconds": round(usage.ru_utime + usage.ru_stime, 2),
        "command_peak_mib": usage.ru_maxrss // 1024,
    }


def run(versions):
    keys = versions * 4 // 5
    with tempfile.TemporaryDirectory() as root, running_node(Path(root), drives=1) as node:
        assert node.storectl("bucket", "create", "files", "--versioning").returncode == 0
        send_all(node, "PUT", range(keys), bytes(100))
        to = f"--to={format_time(time.time_ns() // 1_000_000, 'milliseconds')}Z"
        time.sleep(0.01)
        send_all(node, "PUT", range(0, keys, 8), b"x" * 100)
        send_all(node, "DELETE", range(1, keys, 16))
        send_all(node, "PUT", range(keys, keys + keys // 16), b"x" * 100)
        node.stop()
        node.start()
        result = {"versions": versions, "node_start_mib": peak_rss_mib(node.process.pid)}
        result["dry_run"] = measure(node, to, "--dry-run")
        result["rewind"] = measure(node, to, "--yes")
        print(json.dumps(result), flush=True)


if __name__ == "__main__":
    for argument in sys.argv[1:]:
        run(int(argument))
