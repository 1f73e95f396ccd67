"""A node gives memory back when it is idle, and its threads share two heaps."""

import os
import platform
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.checkout import ROOT
from tests.support.e2e.client import client_of
from tests.support.e2e.node import NodeProcess, running_node
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e

_HEAP_BYTES = 64 << 20  # glibc reserves so many for each heap but the first, at a multiple of that


def resident_mib(node):
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    return int(re.search(r"RssAnon:\s*(\d+)", status)[1]) / 1024


def count_further_heaps(node):
    maps = Path(f"/proc/{node.process.pid}/maps").read_text()
    reserves = re.findall(r"^(\w+)-(\w+) ---p 0+ 00:00 0", maps, re.MULTILINE)
    spans = [(int(start, 16), int(end, 16)) for start, end in reserves]
    # The guard page of a stack may end at such a multiple by chance.
    return sum(end % _HEAP_BYTES == 0 and end - start > 1 << 20 for start, end in spans)


@pytest.mark.long
def test_an_idle_node_releases_its_buffers_and_keeps_serving(tmp_path):
    body = os.urandom(9 << 20)

    def put(number):
        with client_of(node) as client:
            return client.ask("PUT", f"/some/{number}", body)[0]

    with running_node(tmp_path) as node:
        with client_of(node) as client:
            assert client.ask("PUT", "/some")[0] == 200
        before = resident_mib(node)
        with ThreadPoolExecutor(6) as clients:
            assert set(clients.map(put, range(6))) == {200}
        grown = resident_mib(node) - before
        assert grown > 12
        block_until(lambda: resident_mib(node) - before < grown / 2)
        with client_of(node) as client:
            assert client.ask("GET", "/some/0")[2] == body


@pytest.mark.long
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other C libraries have other heaps")
def test_the_threads_of_a_start_get_no_heaps_of_their_own(tmp_path):
    node = NodeProcess(tmp_path, 12, "AK" + "0" * 18, "s" * 40, source=ROOT)
    for number in range(1, 13):
        node.drive(number).mkdir()
    node.start()
    try:
        assert count_further_heaps(node) == 1
    finally:
        node.kill()
