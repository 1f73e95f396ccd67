"""Measures how soon `storectl server` serves a large volume of MinIO, and the memory that its import takes.

Run it with `python -m tests.bench.volume_import [OBJECTS [LARGE]]`, after `make interop` has installed MinIO. It first
imports a tenth of the small objects, to compare the memory with. Half of them are in one directory, which must be read
and sorted as a whole. The page cache is not emptied. The exit status is 1 if an aim is missed.
"""

import contextlib
import hashlib
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from storectl.__main__ import STORECTL_COMMAND
from tests.support.e2e.client import Client, client_of
from tests.support.e2e.process_usage import cpu_seconds, family, peak_rss_mib
from tests.support.migrate.stores import connect, put_parts
from tests.support.minio.importing import ImportingServer
from tests.support.minio.server import running_minio
from tests.support.waiting import block_until

_GIB = 1 << 30
_AIMS = {"ready": 10, "first byte": 1, "page": 5}  # in seconds, by the beginning of a figure's name


def write_originals(root: Path) -> Path:
    """Has MinIO write a small object, and two of 1 GiB, with and without parts. Returns the volume."""
    with (
        running_minio(root, MINIO_KMS_SECRET_KEY=None) as minio,
        contextlib.closing(connect(minio)) as s3,
    ):
        s3.create_bucket(Bucket="app")
        s3.put_object(Bucket="app", Key="small", Body=random.randbytes(1400))
        s3.put_object(Bucket="app", Key="whole", Body=random.randbytes(1 << 20) * 1024)
        put_parts(s3, "app", "parts", [_GIB // 16] * 16, range(1, 17))
    return root / "data"


def small_key(number: int) -> str:
    name = hashlib.md5(b"%d" % number).hexdigest()
    return f"tree/{name[:2]}/{name}" if number % 2 else f"wide/{name}"


def multiply(originals: Path, volume: Path, count: int, large: int) -> None:
    """Makes a volume in which the originals have many more names. The large ones are hard links."""
    shutil.copytree(originals, volume, copy_function=os.link)
    bucket = volume / "app"
    metadata = (bucket / "small" / "xl.meta").read_bytes()
    for number in range(count):
        (directory := bucket / small_key(number)).mkdir(parents=True)
        (directory / "xl.meta").write_bytes(metadata)
    for number in range(large):
        original = bucket / ("whole", "parts")[number % 2]
        shutil.copytree(original, bucket / f"zlarge/{number}", copy_function=os.link)
    subprocess.run(["sync", "--file-system", volume], check=True)


def first_byte_seconds(client: Client, key: str, **headers: str) -> float:
    began, path = time.monotonic(), f"/app/{key}"
    client.connection.request("GET", path, headers=client.sign("GET", path, headers=headers))
    with contextlib.closing(client), client.connection.getresponse() as response:
        assert (response.status, len(response.read(1))) == (206 if headers else 200, 1)
        return time.monotonic() - began


def time_page(client: Client, subject: str, query: str) -> tuple[str, float]:
    """Returns a figure. Its name has the number of entries, because a slow page ends early."""
    began = time.monotonic()
    status, _, body = client.ask("GET", "/app", query=query)
    entries = body.count(b"<Key>") + body.count(b"<CommonPrefixes>")
    assert (status, bool(entries)) == (200, True), body
    return f"page of {subject}, {entries} entries", time.monotonic() - began


def measure(volume: Path, count: int, large: int) -> Iterator[tuple[str, float]]:
    """Starts a new process on the volume, and yields the figures up to the end of its import."""
    server, began = ImportingServer([volume], "minio-root"), time.monotonic()

    def is_ready() -> bool:
        assert process.poll() is None, server.log.read_text()
        with contextlib.suppress(OSError):
            return server.ask("HEAD", "/app")[0] == 200
        return False

    with contextlib.ExitStack() as stack:
        log, client = (
            stack.enter_context(server.log.open("wb")),
            stack.enter_context(client_of(server)),
        )
        command = [*STORECTL_COMMAND, "server", volume]
        process = stack.enter_context(
            subprocess.Popen(command, env=server.environment, stdout=log, stderr=log)
        )
        stack.callback(process.terminate)
        block_until(is_ready)
        yield "ready", time.monotonic() - began
        small = map(small_key, random.sample(range(count), 100))
        yield (
            "first byte, worst of 100 small objects",
            max(first_byte_seconds(client, key) for key in small),
        )
        for place, headers in ("start", {}), ("middle", {"range": f"bytes={_GIB // 2 + 7}-"}):
            seconds = (
                first_byte_seconds(client, f"zlarge/{number}", **headers) for number in range(large)
            )
            yield f"first byte, worst {place} of 1 GiB", max(seconds)
        yield time_page(client, "a tree", "list-type=2&start-after=tree/c")
        yield time_page(client, "one directory", "list-type=2&start-after=wide/c")
        yield time_page(client, "versions", "versions&key-marker=wide/8")
        yield time_page(client, "prefixes", "list-type=2&prefix=tree/&delimiter=/")
        block_until(lambda: is_ready() and "MinioImported" in server.log.read_text(), 7200)
        yield "all keys imported", time.monotonic() - began
        yield "CPU ms for each key", sum(map(cpu_seconds, family(process.pid))) / count * 1000
        yield "peak memory, MiB", sum(map(peak_rss_mib, family(process.pid)))


def main(count: int = 200_000, large: int = 4) -> int:
    missed = False
    with tempfile.TemporaryDirectory() as root:
        originals = write_originals(Path(root, "minio"))
        for objects in count // 10, count:
            multiply(originals, volume := Path(root, str(objects), "data"), objects, large)
            print(f"{objects:,} small objects and {large + 2} of 1 GiB; times in seconds")
            for name, value in measure(volume, objects, large):
                is_slow = any(name.startswith(kind) and value > aim for kind, aim in _AIMS.items())
                missed |= is_slow
                print(f"  {name:42}{value:9.2f}{'  misses its aim' * is_slow}", flush=True)
    return int(missed)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
