"""Defines the header of every RPC message, and the strict codec for bytes from peers. Pure (docs/formats/rpc.md).

A header names the cluster, the layout's epoch and the sending node, and has its hybrid clock. A node merges the clock
of every header, in replies and refusals too: so a clock that is behind catches up. No header is compared with the
wall clock.
"""

import enum
from typing import Annotated, Generic, TypeVar

import msgspec

from cluster.base.clock import MAX_LOGICAL, Ballot, HybridClock
from cluster.base.ids import ClusterId, NodeId

_T = TypeVar("_T")

MAX_TIMEOUT_MS = 48 * 3600 * 1000  # twice the longest PUT
MAX_HLC = (1 << 48) - 1
# The year 6429. No machine's clock can be set that far ahead; merged, such a time could use up all ballots.
LAST_PLAUSIBLE_HLC = MAX_HLC // 2

Bytes16 = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
Uint16 = Annotated[int, msgspec.Meta(ge=0, le=MAX_LOGICAL)]
Uint32 = Annotated[int, msgspec.Meta(ge=0, le=(1 << 32) - 1)]
Uint48 = Annotated[int, msgspec.Meta(ge=0, le=MAX_HLC)]
# msgspec compares bounds as signed 64-bit numbers.
Uint63 = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
Text = Annotated[str, msgspec.Meta(max_length=1024)]


class WireError(Exception):
    """A peer sent bytes that the protocol does not allow. This ends the call, not the node."""


class Wire(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Base of all messages: positional, frozen, without unknown fields."""


class Header(Wire, frozen=True):
    """The first part of every request and every reply."""

    cluster: Bytes16
    epoch: Uint63  # of the layout that the sender uses
    source: Uint32  # the sending node
    hlc: Uint48  # ms
    logical: Uint16
    start: Uint63  # random per process start of the caller
    number: Uint63  # of the call, counted from that start; a reply repeats start and number
    timeout_ms: Annotated[int, msgspec.Meta(ge=0, le=MAX_TIMEOUT_MS)]  # the caller waits that long

    @property
    def clock(self) -> Ballot:
        """The sender's hybrid clock."""
        return Ballot(self.hlc, self.logical, 0)


class Refusal(enum.Enum):
    """Why a call was refused. A refused call has no effect."""

    WRONG_CLUSTER = "wrong cluster"
    STRANGER = "stranger"  # the caller's node is not in our layout: the header has our epoch
    REPEATED = "repeated"  # a call with these numbers came before
    OVERLOADED = "overloaded"
    MALFORMED = "malformed"


class CallRefused(Wire, frozen=True, tag=0):
    """The reply to a refused call."""

    kind: Refusal
    detail: Text


def refuse_header(header: Header, *, cluster: ClusterId) -> CallRefused | None:
    """Refuse a call of another cluster, or with an impossible time; None: the header is good.

    An old epoch is no reason here: registers check the epoch themselves, and shards do not depend on the layout.
    """
    if header.cluster != cluster:
        return CallRefused(Refusal.WRONG_CLUSTER, "the call is meant for another cluster")
    if header.hlc > LAST_PLAUSIBLE_HLC:
        return CallRefused(Refusal.MALFORMED, f"no clock can show the time {header.hlc}")
    return None


def merge_clock(header: Header, clock: HybridClock) -> None:
    """Merge the clock of a header into ours, unless its time is impossible."""
    if header.hlc <= LAST_PLAUSIBLE_HLC:
        clock.advance_past(header.clock)


def make_header(
    *,
    cluster: ClusterId,
    epoch: int,
    source: NodeId,
    now: Ballot,
    start: int,
    number: int,
    timeout_ms: int = 0,
) -> Header:
    """Make a header; `now` is the hybrid clock's time."""
    return Header(cluster, epoch, source, now.hlc, now.logical, start, number, timeout_ms)


class StrictCodec(Generic[_T]):
    """Encodes and decodes one type as MessagePack, with strict checks, a limit of size, and one kind of error."""

    def __init__(self, kind: type[_T], max_bytes: int) -> None:
        self._decoder = msgspec.msgpack.Decoder(kind)
        self._encoder = msgspec.msgpack.Encoder()
        self.max_bytes = max_bytes

    def encode(self, value: _T) -> bytes:
        """The bytes of a message."""
        return self._encoder.encode(value)

    def decode(self, data: bytes | memoryview) -> _T:
        """The message. Raises WireError for anything else."""
        if len(data) > self.max_bytes:
            raise WireError(f"a message of {len(data)} bytes; at most {self.max_bytes} are allowed")
        try:
            return self._decoder.decode(data)
        except (msgspec.MsgspecError, UnicodeDecodeError, MemoryError, RecursionError) as error:
            # MemoryError: a length prefix of 4 Gi elements; RecursionError: nesting.
            raise WireError(f"a malformed message: {error}") from error
