"""Benchmarks of a running node: objects of several sizes, listings, memory, the index, and write amplification."""

import base64
import hashlib
import random
from statistics import mean
from urllib.parse import quote

import attrs

from tests.bench.core import ALL, KIB, MIB, coded
from tests.bench.report import Row
from tests.support.e2e.process_usage import (
    disk_bytes,
    ended_bytes,
    forget_pages,
    process_bytes,
    wait_until_quiet,
)

ROW_BYTES = 48 * KIB  # on six drives, of an object of 4 KiB: rows, pages half full, and logs


def small(bench):
    """Measures inline objects of 4 KiB, whose rows are cached."""
    count = 2000 if bench.quick else 12_000
    with bench.fresh_node() as node:
        bench.report(
            "small.put", "PUT 4 KiB, 32 clients",
            node.put_many("small-", count, 4 * KIB), size=4 * KIB, baseline="bare small",
        )  # fmt: skip
        hot = [node.request("GET", f"/bench/small-{n}") for n in range(1000)]
        bench.report(
            "small.get", "GET 4 KiB hot, 16 clients", node.get_again(hot, 16), size=4 * KIB,
            baseline="bare small",
        )  # fmt: skip
        heads = [node.request("HEAD", f"/bench/small-{n}") for n in range(1000)]
        bench.report(
            "small.head", "HEAD 4 KiB hot, 16 clients", node.get_again(heads, 16),
            baseline="bare small",
        )  # fmt: skip


def index(bench):
    """Measures objects of 4 KiB without row caches, so that every GET reads the indexes."""
    count = 5000 if bench.quick else 50_000
    with bench.fresh_node(needed_bytes=count * ROW_BYTES, MEMORY_ROW_CACHE_MIB=0) as node:
        node.put_many("index-", count, 4 * KIB)
        wait_until_quiet(bench.scratch)  # the PUTs' writeback must not count for the GETs
        gets = [node.request("GET", f"/bench/index-{n}") for n in range(count)]
        random.Random(1).shuffle(gets)
        bench.report(
            "index.get", f"GET 4 KiB from the index, {count} keys, row caches 0, 16 clients",
            node.get_again(gets, 16), size=4 * KIB, baseline="bare small",
        )  # fmt: skip


def middle(bench):
    """Measures objects of 64 KiB, whose shards are stored in the index."""
    with bench.fresh_node() as node:
        bench.report(
            "middle.put",
            "PUT 64 KiB, 16 clients",
            node.put_many("middle-", 400, 64 * KIB, 16),
            size=64 * KIB,
        )


def large(bench):
    """Measures objects of 1 and 16 MiB, whose shards are files."""
    for name, row, size, clients, count in (
        ("1 MiB", "1m", MIB, 8, 100),
        ("16 MiB", "16m", 16 * MIB, 4, 16),
    ):
        with bench.fresh_node(needed_bytes=coded(count * size)) as node:
            bench.report(
                f"large.put-{row}", f"PUT {name}, {clients} clients",
                node.put_many("large-", count, size, clients), size=size, baseline="PUT bound MiB/s",
            )  # fmt: skip
            gets = [node.request("GET", f"/bench/large-{n}") for n in range(count)]
            bench.report(
                f"large.get-{row}", f"GET {name}, {clients} clients", node.get_again(gets, clients),
                size=size, baseline=f"bare {name}",
            )  # fmt: skip


def https(bench):
    """Measures bodies of 1 and 16 MiB over TLS."""
    with bench.fresh_node(needed_bytes=coded(356 * MIB), tls=True) as node:
        for mib, count, clients in ((1, 100, 8), (16, 16, 4)):
            loads = node.put_and_get(f"{mib}m-", count, mib * MIB, clients)
            for method, measured in zip(("PUT", "GET"), loads, strict=True):
                bench.report(
                    f"https.{method.lower()}-{mib}m", f"{method} {mib} MiB over HTTPS, {clients} clients",
                    measured, size=mib * MIB,
                )  # fmt: skip


def streamed(bench):
    """Measures uploads of 1 MiB in signed chunks, with a checksum in the trailer."""
    with bench.fresh_node(needed_bytes=coded(100 * MIB)) as node:
        bench.report(
            "streamed.put-1m", "PUT 1 MiB in signed chunks with a trailer, 8 clients",
            node.put_many("streamed-", 100, MIB, 8, in_chunks=True), size=MIB, baseline="PUT bound MiB/s",
        )  # fmt: skip


def listing(bench):
    """Measures listing pages of 1,000 keys, and deletes of as many."""
    count = 3000 if bench.quick else 20_000
    with bench.fresh_node() as node:
        node.put_many("list/", count, 16, 64)
        page = node.request("GET", "/bench", query="list-type=2&prefix=list%2F")
        bench.report(
            "list.page", f"LIST 1,000 of {count} keys, 1 client", node.get_again([page], 1)
        )
        keys = [f"list/{n}" for n in range(count)]
        _list_first(bench, node, keys[:1000])
        bodies = [delete_request(node, keys[at : at + 1000]) for at in range(0, count, 1000)]
        bench.report(
            "list.delete", "DeleteObjects of 1,000 keys, 1 client",
            node.measure([bodies], seconds=ALL),
        )  # fmt: skip


def _list_first(bench, node, keys):
    """Programs ask for one key to find out whether a directory exists."""
    gets = [node.request("GET", f"/bench/{key}") for key in keys]
    asked = (f"list-type=2&max-keys=1&prefix={quote(key, safe='')}" for key in keys)
    lists = [node.request("GET", "/bench", query=query) for query in asked]
    node.get_again(gets, 16, seconds=1)  # the first GET of a key costs more
    # The loads alternate quickly, because the speed of a shared machine changes within seconds.
    turns = [[node.get_again(one, 16, seconds=0.5) for one in (gets, lists)] for _ in range(6)]
    get_cpu, list_cpu = (mean(one.cpu for one in loads) for loads in zip(*turns, strict=True))
    rate = mean(listed.result.rate for _, listed in turns)
    bench.add(
        Row(
            row="list.first", case="LIST with max-keys=1, 16 clients", ops=round(rate, 2),
            cpu_us=round(list_cpu * 1e6), ratio=round(get_cpu / list_cpu, 3), baseline="CPU of a GET",
        )
    )  # fmt: skip


def delete_request(node, keys):
    """Returns a signed DeleteObjects request."""
    named = "".join(f"<Object><Key>{key}</Key></Object>" for key in keys)
    xml = f"<Delete><Quiet>true</Quiet>{named}</Delete>".encode()
    md5 = base64.b64encode(hashlib.md5(xml).digest())
    return node.request(
        "POST", "/bench", body=xml, query="delete=", headers=[(b"content-md5", md5)]
    )


def memory(bench):
    """Measures the peak memory of a new node under many concurrent large transfers."""
    clients, size = (16, 16 * MIB) if bench.quick else (64, 64 * MIB)
    name = f"{size // MIB} MiB, {clients} clients at once"
    with bench.fresh_node(needed_bytes=coded(clients * size)) as node:
        bench.report(
            "memory.put", f"PUT {name}", node.put_many("memory-", clients, size, clients), size=size
        )
        gets = [[node.request("GET", f"/bench/memory-{n}")] for n in range(clients)]
        bench.report("memory.get", f"GET {name}", node.measure(gets, seconds=ALL), size=size)
        forget_pages(node.directory)
        from_disk = node.measure(gets, seconds=ALL)
        bench.report("memory.get-disk", f"GET {name}, from the disk", from_disk, size=size)


def amplification_4k(bench):
    """Measures the bytes written to disk for inline objects."""
    _amplification(bench, "written-4k.put", "4 KiB", 4 * KIB, 2000 if bench.quick else 20_000, 32)


def amplification_64k(bench):
    """Measures the bytes written to disk for objects whose shards are rows."""
    _amplification(bench, "written-64k.put", "64 KiB", 64 * KIB, 400 if bench.quick else 4000, 16)


def amplification_16m(bench):
    """Measures the bytes written to disk for objects whose shards are files."""
    _amplification(bench, "written-16m.put", "16 MiB", 16 * MIB, 16 if bench.quick else 64, 4)


def _amplification(bench, row, name, size, count, clients):
    """Measures disk writes between two idle states.

    The node is stopped before the second one, because closing an index checkpoints it.
    """
    with bench.fresh_node(needed_bytes=count * max(coded(size), ROW_BYTES)) as node:
        was_quiet = wait_until_quiet(bench.scratch)
        disk, ended = disk_bytes(bench.scratch), ended_bytes()
        own = process_bytes(node.node.process.pid)
        measured = node.put_many("written-", count, size, clients)
        status = node.node.stop()
        assert status == 0, f"the node's exit status is {status}"
        is_quiet = wait_until_quiet(bench.scratch)
        disk = (disk_bytes(bench.scratch) - disk) / count
        own = (ended_bytes() - ended - own) / count
        note = f"the object is {size / KIB:g} KiB; 4+2 alone makes {coded(size) / KIB:g} KiB of it"
        if not (was_quiet and is_quiet):
            note += "; the disk was not quiet: disk_kib has others' bytes in it, own_kib has not"
        bench.report(
            row, f"bytes on disk per PUT of {name}, {count} objects, checkpoint included",
            attrs.evolve(measured, disk=disk, own=own), size=size, note=note,
        )  # fmt: skip
