"""Defines the control messages between the storage process of a node and its gateways. Pure.

All these processes are forks of one program, so the messages need no version and are trusted. The storage process sends
its whole state each time, never a difference, so a gateway that starts late or misses a message needs nothing special.
"""

from collections.abc import Mapping
from typing import Literal, TypeAlias

import attrs
import msgspec

from cluster.base.clock import Ballot
from cluster.base.ids import DriveId, NodeId
from cluster.objects.stop_notices import NoticeCopy


@attrs.frozen(kw_only=True)
class NodeState:
    """What a coordinator needs from the storage process of its node."""

    number: int  # rises with each message: a state that was overtaken is ignored
    node: NodeId
    layout: bytes  # in its stored form; empty: the gateway has reported this epoch already
    master_key: bytes | None = attrs.field(repr=False)  # None: the node does not have it yet
    peers_up: tuple[NodeId, ...]  # the other nodes that answer the storage process
    hybrid_clock: Ballot  # a reading; data ids below the clock of the cluster would count as old
    clock_doubt: str  # see ClockWatch.doubt
    clock_offset_ms: int  # of the wall clock from the steady clock, when `clock_doubt` was judged
    notices: tuple[NoticeCopy, ...]
    invalidated: tuple[bytes, ...]  # system documents that have just changed


@attrs.frozen(kw_only=True)
class ProcessState:
    """What the process of a gateway needs beyond that. The simulator has no use for it."""

    config: bytes  # the settings in force, as MessagePack
    reloads: int  # how often SIGHUP has reloaded them
    refusal: str  # why all requests get 503; empty: they are served
    is_stopping: bool
    # The node's certificate, its key and the authorities, as PEM; None: it has no peer port.
    credentials: tuple[bytes, bytes, tuple[bytes, ...]] | None = attrs.field(repr=False)
    drive_paths: Mapping[DriveId, bytes]  # of the drives whose shard files may be read directly
    clock_error_ms: int  # injected by `storectl chaos`
    is_cut_off: bool  # the same


class GatewayUpdate(msgspec.Struct, frozen=True):
    """The only request of the storage process, and its heartbeat. Answered by GatewayReport."""

    node: NodeState
    process: ProcessState


class GatewayReport(msgspec.Struct, frozen=True, kw_only=True):
    """How a gateway sees the cluster after it has applied an update."""

    epoch: int  # of its layout
    is_ready: bool  # it serves clients, and every set has its write quorum
    requests: int  # of clients, since it has started
    down: tuple[DriveId, ...]  # the drives of the layout that it cannot use
    uploads: Mapping[NodeId, int]  # by the sender of a notice: those in flight that began before it
    settle_seconds: Mapping[NodeId, float]  # by sender; see StopNotices.seconds_to_settle
    all_settle_seconds: float  # the same for all uploads


class MarkSetsUsed(msgspec.Struct, frozen=True, tag=True):
    """Asks the storage process to take new sets into use. Gateways never change the layout themselves."""

    set_ids: tuple[int, ...]


HealthCheckName: TypeAlias = Literal["ready", "can_write", "can_read", "can_stop"]


class CheckHealth(msgspec.Struct, frozen=True, tag=True):
    """Asks the storage process for a check of NodeHealth, so that all processes of a node give the same answer."""

    name: HealthCheckName


GatewayRequest: TypeAlias = MarkSetsUsed | CheckHealth


class StorageReply(msgspec.Struct, frozen=True):
    """Answers a request of a gateway."""

    ok: bool
    reason: str = ""
