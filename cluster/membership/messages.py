"""The heartbeat: the message that nodes exchange every few seconds, as a ping and as its answer. Pure."""

from typing import Annotated

import msgspec

from cluster.base.errors import ClusterError
from cluster.base.ids import NodeId
from cluster.layout.document import MAX_EPOCH, MAX_LAYOUT_BYTES, MAX_NODE_ID, MAX_NODES

_VERSION = b"\x01"
MAX_INCARNATION = (
    1 << 48
) - 1  # it begins as the clock in ms, and rises by 1 with every refutation
MAX_HEARTBEAT_BYTES = MAX_LAYOUT_BYTES + (512 << 10)  # an opinion and an address for each node


class HeartbeatError(ClusterError):
    """Bytes that are no heartbeat of a known version."""


class Opinion(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The sender's opinion of another node, under the highest incarnation that the sender knows."""

    node: NodeId
    incarnation: int
    suspect: bool  # the sender suspects the node: this counts in the majority
    accused: bool  # the sender or one of its peers does: the node refutes it when it learns of it


class NodeAddress(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Where a node listens for peers, as far as the sender knows."""

    node: NodeId
    address: Annotated[str, msgspec.Meta(max_length=255)]


class Heartbeat(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A ping or its answer. `layout` is set when the receiver seems to have an older one."""

    node: NodeId
    incarnation: int
    epoch: int
    opinions: tuple[Opinion, ...] = ()
    layout: bytes = b""
    addresses: tuple[NodeAddress, ...] = ()  # see cluster.membership.addresses


def encode_heartbeat(heartbeat: Heartbeat) -> bytes:
    """Encodes a heartbeat as a version byte and MessagePack."""
    return _VERSION + msgspec.msgpack.encode(heartbeat)


_decoder = msgspec.msgpack.Decoder(Heartbeat)


def decode_heartbeat(data: bytes) -> Heartbeat:
    """Inverse of encode_heartbeat. Raises HeartbeatError on anything else."""
    if len(data) > MAX_HEARTBEAT_BYTES:
        raise HeartbeatError(f"{len(data)} bytes are no heartbeat")
    if data[:1] != _VERSION:
        raise HeartbeatError(f"unknown version {data[:1].hex() or 'missing'} of a heartbeat")
    try:
        heartbeat = _decoder.decode(memoryview(data)[1:])
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as error:
        raise HeartbeatError(f"not a heartbeat: {error}") from error
    pairs = [(o.node, o.incarnation) for o in heartbeat.opinions]
    for node, incarnation in [(heartbeat.node, heartbeat.incarnation), *pairs]:
        if not (0 <= node <= MAX_NODE_ID and 0 <= incarnation <= MAX_INCARNATION):
            raise HeartbeatError(f"node {node}, incarnation {incarnation}: out of range")
    if not 1 <= heartbeat.epoch <= MAX_EPOCH:
        raise HeartbeatError(f"epoch {heartbeat.epoch} is out of range")
    if len(heartbeat.opinions) > MAX_NODES:
        raise HeartbeatError(f"opinions of {len(heartbeat.opinions)} nodes")
    if len(heartbeat.addresses) > MAX_NODES:
        raise HeartbeatError(f"addresses of {len(heartbeat.addresses)} nodes")
    return heartbeat
