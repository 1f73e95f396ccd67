"""The control messages between a node's storage process and its gateways. Pure.

All these processes are forks of one program, so the messages are trusted and unversioned. The storage process always
sends its whole state rather than a delta, so a gateway that starts late or misses a message needs no special handling.
"""

from collections.abc import Mapping
from typing import Literal

import attrs
import msgspec

from cluster.base.clock import Ballot
from cluster.base.clock_trust import ClockVerdict
from cluster.base.ids import DataId, DriveId, NodeId
from cluster.drives.drive import DriveState
from cluster.erasure.shard_format import ShardHeader
from cluster.membership.addresses import NodeAddress
from cluster.node.waits import NodeWaits
from cluster.objects.stop_notices import NoticeCopy
from cluster.rpc.node import PeerView
from cluster.state.secrets import MasterKeys


@attrs.frozen(kw_only=True)
class NodeState:
    """What a coordinator needs from the storage process of its node."""

    number: int  # a sequence number; an older state is ignored
    node: NodeId
    layout: bytes  # serialized; empty if the gateway already has this epoch
    master_keys: MasterKeys | None  # None until the node has them
    peers: Mapping[NodeId, PeerView]
    addresses: tuple[NodeAddress, ...]  # see AddressBook.to_gossip
    hybrid_clock: Ballot  # a reading; data ids below the clock of the cluster would count as old
    clock_verdict: ClockVerdict
    clock_offset_ms: int  # wall clock minus steady clock when `clock_verdict` was determined
    sign_of_copy: str  # see OutboundWork
    waiting: float  # see ClientWaits.in_cluster
    notices: tuple[NoticeCopy, ...]
    invalidated: tuple[bytes, ...]  # system documents that have just changed


@attrs.frozen(kw_only=True)
class ProcessState:
    """What a real gateway process needs in addition to NodeState. The simulator does not use it."""

    config: bytes  # the current settings, as MessagePack
    reloads: int  # how often SIGHUP has reloaded them
    refusal: NodeWaits | None  # why all requests get 503; None if they are served
    takes_clients: bool  # the node's load needs this gateway
    is_restart: bool  # it replaces a gateway that has died
    is_stopping: bool  # it is to exit
    is_drained: bool  # the uploads of other nodes no longer need it
    # The node's certificate, key and CAs, as PEM, or None if it has no peer port.
    credentials: tuple[bytes, bytes, tuple[bytes, ...]] | None = attrs.field(repr=False)
    # The S3 port's certificate and key, as PEM, for a gateway that starts while their files are unusable.
    s3_certificate: tuple[bytes, bytes] | None = attrs.field(repr=False)
    drive_paths: Mapping[DriveId, bytes]  # of the drives whose shard files may be used directly
    drive_delays: Mapping[DriveId, float]  # seconds, injected by `storectl chaos`
    clock_error_ms: int  # injected by `storectl chaos`
    is_cut_off: bool  # injected by `storectl chaos`


class GatewayUpdate(msgspec.Struct, frozen=True, tag=True):
    """The storage process's state, which doubles as its heartbeat. The reply is a ProcessReport."""

    node: NodeState
    process: ProcessState


class GatewayReport(msgspec.Struct, frozen=True, kw_only=True):
    """How a gateway sees the cluster after it has applied an update."""

    epoch: int  # of its layout
    is_ready: bool  # it serves clients, and every partition has its write quorum
    waiting: float  # see ClientWaits.average
    down: tuple[DriveId, ...]  # the drives of the layout that it cannot use
    uploads: Mapping[NodeId, int]  # by sender of a stop notice: in-flight uploads that predate it
    settle_seconds: Mapping[NodeId, float]  # by sender; see StopNotices.seconds_to_settle
    all_settle_seconds: float  # likewise, over all uploads
    silent_seconds: Mapping[NodeId, float]  # since each late peer last sent or took its bytes
    slow: tuple[DriveId, ...]  # this and the next two are as in StopOutlook
    left_out: Mapping[DriveId, int]
    queued: int


class ProcessReport(msgspec.Struct, frozen=True, kw_only=True):
    """What a real gateway process reports. The simulator uses only the view."""

    view: GatewayReport
    cpu_seconds: float  # since its start
    # It serves no connection, holds no audit record, and has the quorum to store what else it has buffered.
    is_dispensable: bool


type HealthCheckName = Literal["ready", "can_write", "can_read", "can_stop", "is_declared"]


class CheckHealth(msgspec.Struct, frozen=True, tag=True):
    """A request to run a NodeHealth check, so that all processes of a node give the same answer."""

    name: HealthCheckName


class ExecuteAdmin(msgspec.Struct, frozen=True, tag=True):
    """A request to execute an admin operation for a caller whom the gateway has authenticated and authorized."""

    route: str
    request: bytes  # JSON
    caller: bytes  # an AdminCaller, as JSON


class AnswerChallenge(msgspec.Struct, frozen=True, tag=True):
    """A request for the node's claim, with which a gateway answers the challenge of a peer."""

    challenge: int


class ListShardLinks(msgspec.Struct, frozen=True, tag=True):
    """A request for the result of PeerTransport.list_shard_links."""


class BeginLease(msgspec.Struct, frozen=True, tag=True):
    """A request to create the file of a shard. See ShardLease."""

    number: int
    drive: DriveId
    header: ShardHeader
    size_hint: int


class SyncLease(msgspec.Struct, frozen=True, tag=True):
    """A request to sync the complete file of a lease. It waits for the disk, so it is sent alone."""

    number: int
    drive: DriveId


class EndLease(msgspec.Struct, frozen=True, tag=True):
    """The report that the gateway no longer uses the file of a lease."""

    number: int
    drive: DriveId
    durable_bytes: int | None  # of the payload, or None if the shard was given up
    has_file: bool
    errno: int  # of a call that has failed, or 0
    sync_seconds: float  # of the gateway's own sync, or 0


class DriveActivity(msgspec.Struct, frozen=True, tag=True):
    """The arguments of LocalDrive.note_activity."""

    drive: DriveId
    reads: int
    oldest_seconds: float
    bodies: tuple[DataId, ...] = ()


type FileRequest = BeginLease | SyncLease | EndLease | DriveActivity


class FileRequests(msgspec.Struct, frozen=True, tag=True):
    """Requests about shard files. The reply is a list with a FileReply for each."""

    requests: list[FileRequest]


class FileReply(msgspec.Struct, frozen=True):
    """The outcome of a FileRequest."""

    state: DriveState  # of the drive, afterwards
    root: bytes = b""  # the directory of the drive, if a lease was granted
    error: str | None = None  # that of a DriveError
    is_full: bool = False
    is_slow: bool = False  # see GroupSync
    in_group: bool = False  # the file of the granted lease is to be synced with SyncLease


type GatewayRequest = CheckHealth | ExecuteAdmin | AnswerChallenge


class StorageReply(msgspec.Struct, frozen=True):
    """The reply to a gateway's request."""

    ok: bool
    reason: str = ""
    status: int = 503  # that of a failed admin operation
    response: bytes = b""  # that of a successful one as JSON, or an encoded Claim
