"""The header of every RPC message, and a strict codec for bytes from peers (docs/formats/rpc.md).

A header carries the cluster id, the layout epoch, and the sender's node id and hybrid clock. A node merges the clock of
every header, including those of replies and refusals, so that a lagging clock catches up. Headers are never compared
with the wall clock.
"""

import enum
from typing import Annotated

import msgspec

from cluster.base.clock import MAX_HLC, MAX_LOGICAL, Ballot, HybridClock
from cluster.base.ids import ClusterId, NodeId

MAX_TIMEOUT_MS = 48 * 3600 * 1000  # twice the longest PUT
# The year 6429. No system clock can be set that far ahead, and merging such a time could exhaust the ballots.
LAST_PLAUSIBLE_HLC = MAX_HLC // 2

Bytes16 = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
Uint16 = Annotated[int, msgspec.Meta(ge=0, le=MAX_LOGICAL)]
Uint32 = Annotated[int, msgspec.Meta(ge=0, le=(1 << 32) - 1)]
Uint48 = Annotated[int, msgspec.Meta(ge=0, le=MAX_HLC)]
# msgspec compares bounds as signed 64-bit numbers.
Uint63 = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
Text = Annotated[str, msgspec.Meta(max_length=1024)]


class WireError(Exception):
    """A peer sent bytes that violate the protocol. This fails the RPC, but not the node."""


class Wire(msgspec.Struct, frozen=True, array_like=True):
    """The base class of all messages, which are encoded by field position. docs/formats/changes.md has the rules."""


class Header(Wire, frozen=True):
    """The first part of every request and every reply."""

    cluster: Bytes16
    epoch: Uint63  # of the layout that the sender uses
    source: Uint32  # the sending node
    hlc: Uint48  # ms
    logical: Uint16
    start: Uint63  # a random id of the calling process
    number: Uint63  # the RPC's sequence number in that process; a reply echoes both
    timeout_ms: Annotated[int, msgspec.Meta(ge=0, le=MAX_TIMEOUT_MS)]  # the caller's timeout

    @property
    def clock(self) -> Ballot:
        """The sender's hybrid clock."""
        return Ballot(self.hlc, self.logical, 0)


class Refusal(enum.Enum):
    """The reason why an RPC was refused. A refused RPC has no effect."""

    WRONG_CLUSTER = "wrong cluster"
    STRANGER = "stranger"  # the caller is not in the layout whose epoch the reply carries
    REPEATED = "repeated"  # an RPC with the same start and number was already received
    OVERLOADED = "overloaded"
    MALFORMED = "malformed"


class CallRefused(Wire, frozen=True, tag=0):
    """The reply to a refused RPC."""

    kind: Refusal
    detail: Text


def refuse_header(header: Header, *, cluster: ClusterId) -> CallRefused | None:
    """Returns a refusal if the header is for another cluster or has an implausible time, otherwise None.

    An old epoch is not refused here, because registers check the epoch themselves, and shards do not depend on it.
    """
    if header.cluster != cluster:
        return CallRefused(Refusal.WRONG_CLUSTER, "the RPC is meant for another cluster")
    if header.hlc > LAST_PLAUSIBLE_HLC:
        return CallRefused(Refusal.MALFORMED, f"no clock can show the time {header.hlc}")
    return None


def merge_clock(header: Header, clock: HybridClock) -> None:
    """Merges the header's clock into `clock`, unless its time is implausible."""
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
    """Returns a header with these fields (see Header). `now` is the current value of the hybrid clock."""
    return Header(cluster, epoch, source, now.hlc, now.logical, start, number, timeout_ms)


class StrictCodec[T]:
    """A MessagePack codec for one type, with strict validation, a size limit, and WireError as its only error."""

    def __init__(self, kind: type[T], max_bytes: int) -> None:
        self._decoder = msgspec.msgpack.Decoder(kind)
        self._encoder = msgspec.msgpack.Encoder()
        self.max_bytes = max_bytes

    def encode(self, value: T) -> bytes:
        """Encodes a message."""
        return self._encoder.encode(value)

    def decode(self, data: bytes | memoryview) -> T:
        """Decodes a message. Raises WireError if the data is malformed or too long."""
        if len(data) > self.max_bytes:
            raise WireError(f"a message of {len(data)} bytes; at most {self.max_bytes} are allowed")
        try:
            return self._decoder.decode(data)
        except (msgspec.MsgspecError, UnicodeDecodeError, MemoryError, RecursionError) as error:
            # A huge length prefix causes MemoryError, and deep nesting causes RecursionError.
            raise WireError(f"a malformed message: {error}") from error
