"""The messages with which a process shows that it is its node, and not a copy with the same keys (ADR 59).

    challenge   after the answer MUST_CLAIM to a Hello: a random number(8)
    claim       length(4) ‖ MessagePack; the client's reply to a challenge, and the server's reply to a question

The transport only carries them. The decisions are those of cluster.node.copies.guard.
"""

import struct
from collections.abc import Awaitable, Callable
from typing import Annotated, Protocol

import msgspec
from trio.abc import ReceiveStream, Stream

from cluster.base.ids import NodeId
from cluster.base.wire import Bytes16, StrictCodec, Text, Uint63, Wire, WireError
from cluster.transport.base import PeerDownError
from cluster.transport.greeting import answer, receive_exactly

# The client recognizes a challenge by this exact text in the place of a refusal, so the text must never change.
MUST_CLAIM = "the cluster is at a feature level at which it has to answer a challenge"
A_COPY = "it is a copy"  # the beginning of every refusal of a copy
_CHALLENGE = struct.Struct(">Q")
_CLAIM_LENGTH = struct.Struct(">I")
_History = Annotated[tuple[tuple[Uint63, Uint63], ...], msgspec.Meta(max_length=256)]


class Claim(Wire, frozen=True):
    """What a node says about itself."""

    process: Uint63  # a random id of its storage process
    challenge: Uint63  # the challenge in question if this node was given it, or else 0
    drives: dict[Bytes16, _History]  # the incarnations of each open drive, with their last commits
    takes_over_from: Text = ""  # the address of an original that the operator has declared gone
    is_inquiry: bool = False  # it only wants the verdict, and does not use the connection


CLAIMS = StrictCodec(Claim, 1 << 20)
# Answers a challenge. Raises PeerDownError.
MakeClaim = Callable[[int], Awaitable[Claim]]
# Asks the node at an address about a challenge. Returns None if that node does not answer there.
AskNode = Callable[[NodeId, str, int], Awaitable[Claim | None]]


class CopyError(Exception):
    """A process is refused as a copy of a node. The message begins with A_COPY."""


class Claimant(msgspec.Struct, frozen=True):
    """A process that has been accepted as its node."""

    process: int
    host: str  # from which it has connected
    is_at_address: bool  # whether it answers at the node's address

    def displaces(self, other: Claimant) -> bool:
        """Returns whether the connections of `other`, which was accepted as the same node before, must end.

        They must if it is another process. A cloned machine has the same process id, so they must also end if the two
        are on different hosts, and only this one answers at the node's address.
        """
        is_elsewhere = self.is_at_address and not other.is_at_address and self.host != other.host
        return self.process != other.process or is_elsewhere


class ClaimJudge(Protocol):
    """Decides which process is a node. See CopyGuard for the methods."""

    async def admit(
        self, node: NodeId, host: str, challenge: MakeClaim, ask: AskNode
    ) -> Claimant | None:
        """Returns the process of the client at `host`, or None if it only inquires. Raises CopyError for a copy."""
        ...

    async def may_dial(self, node: NodeId, address: str, ask: AskNode) -> bool:
        """Returns whether the server at an address other than the node's own may be taken for that node."""
        ...

    def answer(self, asker: NodeId, challenge: int) -> Claim:
        """Returns this node's claim, for a peer that asks whether this node was given a certain challenge."""
        ...

    def note_probe(self, host: str) -> None:
        """Reports that a process with this node's own identity has connected."""
        ...

    def note_stranger(self, node: NodeId, host: str) -> None:
        """Records that a node which is no member has connected with a certificate of the cluster's authority."""
        ...


async def challenge_client(stream: Stream, wall_ms: int, challenge: int) -> Claim:
    """Answers a Hello with a challenge, and returns the client's claim. Raises PeerDownError."""
    await answer(stream, wall_ms, MUST_CLAIM)
    await stream.send_all(_CHALLENGE.pack(challenge))
    return await receive_claim(stream)


async def answer_challenge(stream: Stream, make_claim: MakeClaim) -> None:
    """Receives the challenge that follows MUST_CLAIM, and sends the claim. Raises PeerDownError."""
    (challenge,) = _CHALLENGE.unpack(await receive_exactly(stream, _CHALLENGE.size))
    await send_claim(stream, await make_claim(challenge))


async def send_claim(stream: Stream, claim: Claim) -> None:
    """Sends a claim."""
    data = CLAIMS.encode(claim)
    await stream.send_all(_CLAIM_LENGTH.pack(len(data)) + data)


async def receive_claim(stream: ReceiveStream) -> Claim:
    """Receives a claim. Raises PeerDownError."""
    (length,) = _CLAIM_LENGTH.unpack(await receive_exactly(stream, _CLAIM_LENGTH.size))
    if length > CLAIMS.max_bytes:
        raise PeerDownError(f"a claim of {length} bytes is too long")
    try:
        return CLAIMS.decode(await receive_exactly(stream, length))
    except WireError as error:
        raise PeerDownError(f"its claim is {error}") from error
