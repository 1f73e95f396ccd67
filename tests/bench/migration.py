"""Compares `storectl migrate` with `rclone sync`: both copy from one MinIO into a new node, in turn.

`storectl migrate` also copies from the drives of that MinIO, which is idle meanwhile.

Run it with `python -m tests.bench.migration [ROUNDS [DRIVES]]`, after `make interop` has installed MinIO.
"""

import os
import random
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

from tests.support.e2e.client import Client
from tests.support.e2e.node import running_node
from tests.support.migrate.stores import connect, migration, put_parts
from tests.support.minio.server import running_minio
from tests.support.minio.volumes import as_source, drives_in

# The name of a bucket, and the number and size of its objects.
DATA = (("small", 1500, 8 << 10), ("medium", 200, 1 << 20), ("large", 4, 64 << 20))


def fill(minio, bucket, count, size):
    def put(number):
        with closing(Client(minio.endpoint, minio.access_key, minio.secret_key)) as client:
            assert client.ask("PUT", f"/{bucket}/{number}", random.randbytes(size))[0] == 200

    with closing(connect(minio)) as s3, ThreadPoolExecutor(4) as pool:
        s3.create_bucket(Bucket=bucket)
        if size > 16 << 20:
            for number in range(count):
                put_parts(s3, bucket, str(number), [size // 4] * 4, range(1, 5))
        else:
            list(pool.map(put, range(count)))


def rclone(source, target, bucket):
    """Returns the command with as many transfers as `storectl migrate` has. Its default is four."""
    environment = {name: os.environ[name] for name in ("PATH", "HOME")}
    for name, server in (("OLD", source), ("NEW", target)):
        remote = {
            "TYPE": "s3",
            "PROVIDER": "Minio",
            "ENDPOINT": server.endpoint,
            "ACCESS_KEY_ID": server.access_key,
            "SECRET_ACCESS_KEY": server.secret_key,
        }
        environment |= {f"RCLONE_CONFIG_{name}_{key}": value for key, value in remote.items()}
    arguments = "sync", "--metadata", "--transfers=16", f"old:{bucket}", f"new:{bucket}"
    return {"args": ["rclone", *arguments], "env": environment}


def measure(command):
    """Returns the elapsed seconds and the CPU seconds of a command."""
    before, began = resource.getrusage(resource.RUSAGE_CHILDREN), time.monotonic()
    subprocess.run(**command, capture_output=True, check=True)
    elapsed, after = time.monotonic() - began, resource.getrusage(resource.RUSAGE_CHILDREN)
    return elapsed, sum(after[:2]) - sum(before[:2])


def main(rounds=3, drive_count=1):
    def from_drives(_, node, bucket):
        return migration(as_source(drives_in(Path(root, "minio"))), node, bucket)

    tools = {"storectl migrate": migration, "from the drives": from_drives, "rclone sync": rclone}
    drives, samples = [f"data{number}" for number in range(drive_count)], {}
    with (
        tempfile.TemporaryDirectory() as root,
        running_minio(Path(root, "minio"), drives=drives, MINIO_CI_CD="on") as minio,
    ):
        for bucket, count, size in DATA:
            fill(minio, bucket, count, size)
        for name, command in [*tools.items()] * rounds:
            with tempfile.TemporaryDirectory(dir=root) as own, running_node(Path(own)) as node:
                for bucket, *_ in DATA:
                    figures = measure(command(minio, node, bucket))
                    samples.setdefault((bucket, name), []).append(figures)
    for bucket, count, size in DATA:
        for name in tools:
            elapsed, cpu = map(statistics.median, zip(*samples[bucket, name], strict=True))
            print(
                f"{count} x {size >> 10} KiB, {name}: {elapsed:.1f} s, {cpu:.1f} s of its own CPU"
            )


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
