"""The "copy node" scenario: an old copy of a node starts beside the original, and again while the original is down."""

import shutil
import subprocess
import time

import attrs

from cli import exits
from cli.chaos.cluster import ChaosCluster, ChaosDrive, reserve_ports
from cli.chaos.records import Wrong
from cli.demo.local_cluster import LocalNode
from cluster.state.directory import SOCKET

_SEEN_SECONDS = 5.0  # for the peers to see commits that the copy lacks
_REFUSAL_SECONDS = 60.0
_QUOTED_CHARACTERS = 500


def start_copy(cluster: ChaosCluster, drive: ChaosDrive) -> None:
    """Copies the drives and the state directory of a node, and checks that the copy refuses to start."""
    original = drive.node
    s3, peers = (f"127.0.0.1:{port}" for port in reserve_ports(2))
    copy = attrs.evolve(
        original, root=original.root / "copy", s3=s3, peers=peers, admin="", process=None
    )
    assert original.process is not None
    original.process.terminate()
    original.process.wait()
    shutil.copytree(original.directory, copy.directory, ignore=shutil.ignore_patterns(SOCKET))
    try:
        original.start()
        if cluster.wait(
            lambda status: original.is_ready() and all(node.is_up for node in status.nodes)
        ):
            time.sleep(_SEEN_SECONDS)
            _expect_refusal(cluster, copy, "runs")
            _kill(original)
            _expect_refusal(cluster, copy, "is down")
            original.start()
        else:
            problem = "it did not return in time, so its copy was not started"
            cluster.wrong.append(Wrong(f"node {original.number}", problem))
    finally:
        shutil.rmtree(copy.root)


def _expect_refusal(cluster: ChaosCluster, copy: LocalNode, original_state: str) -> None:
    copy.start()
    assert copy.process is not None
    try:
        is_refused = copy.process.wait(_REFUSAL_SECONDS) == exits.CONFIG
    except subprocess.TimeoutExpired:
        is_refused = False
    finally:
        _kill(copy)
    log = " ".join(copy.log.read_text().split())
    if not is_refused or "cluster fork" not in log:
        problem = (
            f"its copy was not refused while the original {original_state}. It ended with status "
            f"{copy.process.returncode}, and its log ends with: {log[-_QUOTED_CHARACTERS:]}"
        )
        cluster.wrong.append(Wrong(f"node {copy.number}", problem))


def _kill(node: LocalNode) -> None:
    assert node.process is not None
    node.process.kill()
    node.process.wait()
