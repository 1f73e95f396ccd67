"""The "grow and shrink" scenario, which leaves the store with the nodes that it had."""

import shutil
import time
from collections.abc import Callable

import attrs

from cli.chaos.cluster import NODES, ChaosCluster, ChaosDrive, reserve_ports
from cli.chaos.records import Wrong
from cli.client import send_request
from cli.demo.local_cluster import LocalNode, stop_cluster
from cluster.admin.api.base import AdminError
from cluster.admin.api.layout import GetLayout, LayoutInfo
from cluster.admin.api.nodes import CreateJoinToken, PlanNodeRetirement, RemoveNode, RetireNode
from cluster.state.durable_files import write_private

_DOWN_SECONDS = 5.0


class _StalledError(Exception):
    """A step of a scenario did not end."""


def grow_and_shrink(cluster: ChaosCluster, drive: ChaosDrive) -> None:
    """Lets a fourth node take its share and then retires it. A node is killed during each of the two moves."""
    host = drive.node
    token = drive.node.root / "token"
    s3, peers = (f"127.0.0.1:{port}" for port in reserve_ports(2))
    extra = attrs.evolve(host, number=NODES + 1, s3=s3, peers=peers, admin="", process=None)
    name = f"node{extra.number}"

    def has_share(layout: LayoutInfo) -> bool:
        return any(position.node_name == name for row in layout.sets for position in row.positions)

    try:
        write_private(token, send_request(host.state, CreateJoinToken(1, 3600)).token.encode())
        extra.start("--seed", host.peers, "--token-file", str(token))
        _wait(cluster, host, "no data moves to it", has_share)
        _crash(cluster, cluster.rng.choice([extra, *cluster.nodes]))
        _wait(cluster, host, "the move to it does not end", _is_settled)

        send_request(host.state, RetireNode(name))
        _wait(cluster, host, "no data leaves it", lambda layout: not _is_settled(layout))
        _crash(cluster, cluster.rng.choice([extra, *cluster.nodes]))
        _wait(
            cluster,
            host,
            "its retirement does not end",
            lambda _: send_request(host.state, PlanNodeRetirement(name)).is_empty,
        )
        send_request(host.state, RemoveNode(name))
    except (_StalledError, AdminError) as error:
        cluster.wrong.append(Wrong(f"node {extra.number}", str(error)))
        return
    finally:
        stop_cluster([extra])
        token.unlink(missing_ok=True)
    shutil.rmtree(extra.directory)


def _is_settled(layout: LayoutInfo) -> bool:
    return not layout.is_system_changing and not any(row.moves for row in layout.sets)


def _wait(
    cluster: ChaosCluster, node: LocalNode, problem: str, condition: Callable[[LayoutInfo], bool]
) -> None:
    """Waits for a condition for as long as the layout keeps changing. Raises _StalledError."""
    epoch = cluster.status().epoch
    while cluster.wait(lambda _: condition(send_request(node.state, GetLayout()))) is None:
        before = epoch
        epoch = cluster.status().epoch
        if epoch == before:
            raise _StalledError(problem)


def _crash(cluster: ChaosCluster, node: LocalNode) -> None:
    assert node.process is not None
    node.process.kill()
    node.process.wait()
    time.sleep(_DOWN_SECONDS)
    node.start()
    cluster.wait(lambda _: node.is_ready())
