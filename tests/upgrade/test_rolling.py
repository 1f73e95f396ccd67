"""The steps of docs/how-to/upgrade.md between two real checkouts fail no request of a client that does not retry."""

import random
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from cli import exits
from cli.client import exchange
from cluster.layout.levels import SUPPORTED_LEVEL
from storectl import __version__
from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.commands import json_output
from tests.support.e2e.steady_load import Load
from tests.support.tier.processes import ask, list_keys, run
from tests.support.waiting import block_until
from tests.upgrade.next_version import NEXT_LEVEL, NEXT_VERSION, make_next_version
from tests.upgrade.refused_start import start_refused

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def content_of(number):
    return random.Random(number).randbytes((100, 10_000, 300_000)[number % 3])


class MixedLoad(Load):
    """Writes, reads, tags and lists each object through different nodes, and so through different versions."""

    def run(self):
        while not self.is_over.wait(0.05):
            with self._lock:
                nodes = [self.cluster.nodes[n] for n in random.choices(self._through, k=5)]
                new, old = self.written, random.randint(0, self.written)
                ask(nodes[0], "PUT", f"/data/{new}", content_of(new))
                ask(nodes[1], "PUT", "/data/hot", content_of(new))
                ask(nodes[2], "DELETE", f"/data/{old}", query="tagging")
                assert ask(nodes[3], "GET", f"/data/{old}")[1] == content_of(old)
                assert str(new) in list_keys(nodes[4], "data", f"prefix={new}")
                self.written += 1


def written_by(node, key):
    return json_output(node, "object", "inspect", "data", str(key))["version"]["written_by"]


def test_a_rolling_upgrade_and_downgrade_fail_no_request(tmp_path):
    newer = make_next_version(tmp_path / "next")
    with running_cluster(tmp_path, workers=2) as cluster, ThreadPoolExecutor() as pool:
        first, _, last = cluster.nodes
        ask(first, "PUT", "/data")
        load = MixedLoad(cluster)
        running = pool.submit(load.run)

        def wait_for_progress():
            goal = load.written + 5
            block_until(lambda: load.written > goal or running.done())
            assert not running.done(), running.result()

        def stop(number):
            json_output(cluster.nodes[number], "node", "maintenance", "on", "--wait")
            load.avoid(number)
            assert cluster.nodes[number].stop() == exits.OK

        def start(number, source):
            cluster.nodes[number].source = source
            cluster.nodes[number].start()
            cluster.wait_ready()
            load.avoid(None)
            wait_for_progress()

        def install(source, *numbers):
            for number in numbers:
                stop(number)
                start(number, source)

        def list_versions():
            return sorted(node["version"] for node in json_output(first, "node", "list"))

        try:
            install(newer, 0, 1)
            assert list_versions() == [__version__, NEXT_VERSION, NEXT_VERSION]
            for node in first, last:
                assert "upgrade the nodes" in run(node, "cluster", "upgrade", "--yes", status=1)
            body, path = b'{"feature_level": %d}' % NEXT_LEVEL, "/cluster/upgrade"
            with exchange(first.state, "POST", path, {}, body) as response:
                assert b"do not support feature level" in response.read()
            install(newer, 2)
            assert written_by(first, load.written - 1) == ""

            install(None, 0, 1, 2)
            assert list_versions() == [__version__] * 3
            assert first.status()["feature_level"] == SUPPORTED_LEVEL

            install(newer, 0, 1)
            stop(2)
            run(first, "cluster", "upgrade", "--yes", status=exits.UNAVAILABLE)
            shutil.copytree(last.root, tmp_path / "snapshot")
            start(2, newer)
            run(first, "cluster", "upgrade", "--yes")
            wait_for_progress()
            assert {written_by(node, load.written - 1) for node in cluster.nodes} == {NEXT_VERSION}

            stop(1)
            cluster.nodes[1].source = None
            start_refused(cluster.nodes[1])
            start(1, newer)

            # The drives of this node know nothing of the new level, so it has to learn of it from its peers.
            stop(2)
            last.root.rename(tmp_path / "current")
            (tmp_path / "snapshot").rename(last.root)
            last.source = None
            start_refused(last)
            wait_for_progress()
        finally:
            load.is_over.set()
        running.result()
        for number in range(load.written):
            assert ask(first, "GET", f"/data/{number}")[1] == content_of(number)
        print(f"{5 * load.written} requests, none failed")
