"""The feature level rises only if all nodes support it, and then keeps older versions away from the store."""

import hashlib

import pytest
from msgspec.structs import replace

from cli import exits
from cluster.layout.document import Recovery
from cluster.layout.levels import SUPPORTED_LEVEL, FeatureLevelError
from cluster.layout.members import NodeEntry
from cluster.topology.changes.members import add_node, change_node, raise_feature_level
from cluster.topology.changes.refusals import WrongStepError
from storectl import __version__
from tests.support.e2e.cluster import Place, free_port
from tests.support.e2e.forking import ForkedProcess
from tests.support.e2e.node import running_node
from tests.support.metrics.scraping import Scraper, becomes
from tests.support.tier.processes import ask, run
from tests.support.topology.layouts import make_layout
from tests.support.waiting import block_until
from tests.upgrade.next_version import NEXT_LEVEL, NEXT_VERSION, make_next_version
from tests.upgrade.refused_start import start_refused


def test_the_level_rises_when_the_last_member_supports_it():
    layout = make_layout(3, 2, 4, 2)
    for entry in layout.nodes:
        assert layout.supported_level == SUPPORTED_LEVEL
        with pytest.raises(WrongStepError, match="upgrade that node first"):
            raise_feature_level(layout, NEXT_LEVEL)
        layout = change_node(layout, entry.node, supported_level=NEXT_LEVEL)
    assert (layout.feature_level, layout.supported_level) == (SUPPORTED_LEVEL, NEXT_LEVEL)
    layout = raise_feature_level(layout, NEXT_LEVEL)
    with pytest.raises(WrongStepError, match="never falls"):
        raise_feature_level(layout, SUPPORTED_LEVEL)
    with pytest.raises(FeatureLevelError, match=f"supports only level {SUPPORTED_LEVEL}"):
        add_node(layout, NodeEntry(9, "host:1", supported_level=SUPPORTED_LEVEL))
    assert (
        add_node(layout, NodeEntry(9, "host:1", supported_level=NEXT_LEVEL + 1)).supported_level
        == NEXT_LEVEL
    )


def test_an_excluded_node_does_not_hold_the_level_back():
    layout = make_layout(3, 2, 4, 2)
    excluded, *others = layout.members
    for node in others:
        layout = change_node(layout, node, supported_level=NEXT_LEVEL)
    layout = replace(layout, recovery=Recovery(layout.epoch, 0, (excluded,)))
    assert raise_feature_level(layout, layout.supported_level).feature_level == NEXT_LEVEL


def test_the_level_rises_without_a_lost_node():
    layout = make_layout(3, 2, 4, 2)
    lost, behind, upgraded = layout.members
    layout = change_node(layout, upgraded, supported_level=NEXT_LEVEL)
    with pytest.raises(WrongStepError, match="upgrade that node first"):
        raise_feature_level(layout, NEXT_LEVEL, without=[lost])
    layout = raise_feature_level(
        change_node(layout, behind, supported_level=NEXT_LEVEL), NEXT_LEVEL, without=[lost]
    )
    assert (layout.feature_level, layout.supported_level) == (NEXT_LEVEL, NEXT_LEVEL)


def hash_files(node):
    """SQLite rebuilds its shared memory file whenever a database is opened, and NodeProcess removes the endpoint."""
    paths = [path for path in node.root.glob("*/**/*") if path.is_file()]
    return {
        path: hashlib.sha256(path.read_bytes()).digest()
        for path in paths
        if not path.name.endswith(("-shm", "endpoint.json"))
    }


@pytest.mark.long
@pytest.mark.e2e
def test_a_downgrade_works_until_the_level_rises(tmp_path, monkeypatch):
    monkeypatch.setenv("STORECTL_ADMIN_METRICS_PUBLIC", "true")
    newer, seed = make_next_version(tmp_path / "next"), f"127.0.0.1:{free_port()}"
    arguments = (
        "--erasure=1+1",
        f"--peer-listen={seed}",
        "--bootstrap=1",
        "--admin-listen=127.0.0.1:0",
    )
    with running_node(tmp_path / "node", drives=2, arguments=arguments) as node:

        def start(source, version):
            node.source = source
            node.start()
            node.source = None  # the commands are those of this version
            block_until(lambda: node.status()["nodes"][0]["version"] == version)

        ask(node, "PUT", "/data")
        node.stop()
        start(newer, NEXT_VERSION)
        ask(node, "PUT", "/data/key", b"before")
        assert ask(node, "HEAD", "/data")[0]["x-upgraded"] == "0"
        assert "finishes the upgrade" in run(node, "cluster", "status")
        node.stop()

        start(None, __version__)
        assert ask(node, "GET", "/data/key")[1] == b"before"
        assert f"stays at {SUPPORTED_LEVEL}" in run(node, "cluster", "upgrade")
        node.stop()

        start(newer, NEXT_VERSION)
        assert "nothing was changed" in run(node, "cluster", "upgrade", status=exits.USAGE)
        metrics = Scraper(node)
        metrics.has("cluster_supported_feature_level", NEXT_LEVEL)
        with metrics.expecting(becomes("cluster_feature_level", NEXT_LEVEL)):
            assert f"at feature level {NEXT_LEVEL}" in run(node, "cluster", "upgrade", "--yes")
        ask(node, "PUT", "/data/key", b"after")
        assert ask(node, "HEAD", "/data")[0]["x-upgraded"] == "1"

        token = tmp_path / "token"
        token.write_text(node.storectl("node", "token").stdout)
        keys, joining = (
            (node.access_key, node.secret_key),
            (f"--token-file={token}", f"--seed={seed}"),
        )
        start_refused(Place().node(tmp_path / "joining", 1, keys, free_port(), *joining))
        assert len(node.status()["nodes"]) == 1

        node.kill()
        before = hash_files(node)
        start_refused(node)
        assert hash_files(node) == before
        log, drives = tmp_path / "salvage.txt", f"--drives={node.root}/drive{{1...2}}"
        salvage = ForkedProcess(("salvage", drives, f"--to={tmp_path}/out"), {}, log, log)
        assert salvage.wait(120) == exits.CONFIG
        assert f"feature level {NEXT_LEVEL}" in log.read_text()
