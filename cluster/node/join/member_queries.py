"""Asks and answers the queries of nodes that can authenticate only with the cluster secret (ADR 112).

The answer needs no quorum, which may depend on the node that asks. A member that has missed a revocation gives away
nothing that the revoked node does not have, because a rotation of the authority waits for all members.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from random import Random

import msgspec
from msgspec.structs import replace

from cluster.base.ids import NodeId
from cluster.base.supervision import run_together
from cluster.base.timeouts import move_on_after_waiting
from cluster.layout.document import Layout
from cluster.layout.names import name_of
from cluster.layout.partitions import SYSTEM
from cluster.node.core import Core
from cluster.node.join.cluster_secret import ClusterSecret, MemberQuery, MemberReply
from cluster.node.join.succession import Denied, judge_identity
from cluster.transport.base import PeerDownError, StreamBrokenError
from cluster.transport.claims import AskNode
from cluster.transport.dialling import split_address
from cluster.transport.join_channel import MAX_REPLY_BYTES, open_unverified_channel
from cluster.transport.tls.identity import Authority

_ANSWER_SECONDS = 10.0  # a member may need five of them to find that a node is not running


class StateSent(msgspec.Struct, frozen=True):
    """Event: a node has lost its state directory, and was sent the certificate authority."""

    node: str
    advice: str = (
        "if you did not expect this, change the cluster secret, and see `storectl cluster rotate`"
    )


async def ask_members(
    secret: ClusterSecret, query: MemberQuery, addresses: Iterable[str], rng: Random
) -> list[MemberReply | None]:
    """Returns an item for each address that answers, which is None unless it is a member with the same secret."""
    answers = []

    async def ask(address: str) -> None:
        message = secret.make_member_query(query, rng)
        with suppress(PeerDownError, StreamBrokenError):
            async with (
                move_on_after_waiting(_ANSWER_SECONDS),
                open_unverified_channel(*split_address(address)) as (channel, _, _),
            ):
                await channel.send(message)
                reply = await channel.receive(MAX_REPLY_BYTES)
                answers.append(secret.read_member_reply(message, reply))

    await run_together(*(partial(ask, address) for address in addresses))
    return answers


async def answer_member_query(
    message_untrusted: bytes,
    secret: ClusterSecret,
    core: Core,
    ask: AskNode,
    list_authorities: Callable[[], Sequence[Authority]],
    is_revoked: Callable[[Layout], bool],
) -> bytes:
    """Returns the encrypted MemberReply to a query, or b"" if the secret is wrong or revoked.

    `ask` probes whether a node answers at its address. `list_authorities` reads the CAs of this node, and may block.
    `is_revoked` says whether a layout has revoked `secret`.
    """
    query = secret.read_member_query(message_untrusted)
    if query is None or query.cluster not in {b"", core.layout.cluster}:
        return b""
    running = await _find_running(query, core, ask)
    layout = core.layout
    if is_revoked(layout):
        return b""
    lost_quorum = core.describe_lost_quorum(SYSTEM)
    reply = MemberReply(layout.epoch, core.agreement.encoded, running, lost_quorum, refusal="")
    if query.node is not None:
        verdict = judge_identity(layout, running, query.node)
        if isinstance(verdict, Denied):
            reply = replace(reply, refusal=verdict.reason)
        elif query.wants_authority:
            authorities = await core.runtime.offload(list_authorities)
            pairs = tuple((held.certificate, held.key) for held in authorities)
            reply = replace(reply, authorities=pairs)
            core.runtime.emit(StateSent(name_of(layout, query.node)))
    return secret.make_member_reply(message_untrusted, reply, core.runtime.rng)


async def _find_running(query: MemberQuery, core: Core, ask: AskNode) -> tuple[NodeId, ...]:
    """Returns the members with the name or the id in the query that are running.

    Those that the failure detector considers up are also probed, because a node can restart and send this query before
    the detector has noticed that its previous process has ended.
    """
    running = []

    async def probe(node: NodeId) -> None:
        if node == core.me or await ask(node, core.addresses.address_of(node) or "", 0) is not None:
            running.append(node)

    named = (
        entry.node
        for entry in core.layout.nodes
        if entry.name == query.name or entry.node == query.node
    )
    await run_together(*(partial(probe, node) for node in named if core.is_up(node)))
    return tuple(sorted(running))
