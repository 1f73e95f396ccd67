"""Sample messages of nodes that form a cluster."""

from cluster.base.ids import ClusterId, DriveId, NodeId
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.node.join.bootstrap import ClusterBootstrap
from cluster.node.join.server import BootstrapNode, JoiningNode
from cluster.node.join.tokens import Token

CLUSTER = ClusterId(b"c" * 16)


def entry(number):
    return NodeEntry(
        node=NodeId(number),
        address=f"n{number}:1",
        fingerprint=bytes([number]) * 32,
        supported_level=SUPPORTED_LEVEL,
    )


def drives(number, count):
    return tuple(DriveId(bytes([number, index]) * 8) for index in range(count))


def joining(number, count=2, *, uses=9):
    token = Token(cluster=CLUSTER, authority=b"", token_id=b"t", expires_ms=0, uses=uses)
    return JoiningNode(entry=entry(number), drives=drives(number, count), token=token)


def bootstrap(wanted=3, code=None, own=2):
    return ClusterBootstrap(CLUSTER, BootstrapNode(entry(1), drives(1, own)), wanted, code)
