"""Finds out whether the peers take this process for a copy of its node, and tells the operator the way out (ADR 59)."""

import trio
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import NodeId
from cluster.base.timeouts import move_on_after_waiting
from cluster.layout.names import name_of
from cluster.node.copies.guard import CopyGuard
from cluster.node.core import Core
from cluster.transport.claims import A_COPY, Claim
from cluster.transport.peer_transport import PeerTransport

_INQUIRY_SECONDS = 8.0  # a peer may need five of them to find that the original does not answer


async def inquire_of_peers(core: Core, guard: CopyGuard, transport: PeerTransport) -> None:
    """Raises ConfigError if any peer takes this process for a copy. Call it before the core runs.

    A peer that has missed the original's last commits would accept the copy, and the two may have a quorum. So all are
    asked before any is used. A process that answers at the node's address need not ask.
    """
    if len(core.layout.members) < 2:
        return
    # The node challenges itself to find out whether it is the process that answers at its address.
    challenge = core.runtime.rng.getrandbits(63) | 1
    await guard.claim(challenge)
    answer = await transport.ask(core.me, core.addresses.address_of(core.me) or "", challenge)
    if answer is not None and answer.challenge == challenge:
        return
    refusals: list[str] = []

    async def make_inquiry(challenge: int) -> Claim:
        return replace(await guard.claim(challenge), is_inquiry=True)

    async def inquire(peer: NodeId) -> None:
        refusal = await transport.inquire(peer, make_inquiry)
        if A_COPY in refusal:
            refusals.append(f"node {name_of(core.layout, peer)} refuses this node: {refusal}")

    async with move_on_after_waiting(_INQUIRY_SECONDS):
        async with trio.open_nursery() as nursery:
            for peer in core.layout.members:
                if peer != core.me:
                    nursery.start_soon(inquire, peer)
    if refusals:
        raise ConfigError(_add_advice(refusals[0]))


def find_refusal(core: Core, before: str) -> str:
    """Returns why the peers refuse this running node as a copy, or "".

    `before` is the previous result. A refusal holds until some peer is up, even if the refusing one stops answering.
    """
    peers = core.peers.known()
    if any(peer.is_up for peer in peers):
        return ""
    return before or next(
        (_add_advice(peer.refusal) for peer in peers if A_COPY in peer.refusal), ""
    )


def _add_advice(refusal: str) -> str:
    return (
        f"{refusal}. To use these drives as a separate store, stop this node and run `storectl cluster fork`. Only if "
        "the original is gone for good, start this node with --take-over-from and the original's address; outdated "
        "drives are then rebuilt from the other nodes"
    )
