"""Stops a node whose store has gone on with members, or with an authority, that the node does not know (I42).

Peers reveal a rollback with the watermarks in their pings. A node that was restored from before a growth or a rotation
of the authority gets no ping, because it refuses those peers, and it may have a quorum without them. Two things show
it that they exist: the certificate of a caller, and the layout of a seed that has the cluster secret.

A former member can forge both. A node whose layout knows of one therefore heeds neither.
"""

import math
from collections.abc import Collection, Mapping
from contextlib import suppress

import trio

from cluster.base.errors import ClusterError, ConfigError
from cluster.base.ids import NodeId
from cluster.base.supervision import keep_running
from cluster.base.wakeups import REST_SECONDS
from cluster.drive_lifecycle.slots import DriveSlots
from cluster.layout.document import Layout
from cluster.layout.encoding import decode_layout
from cluster.node.copies.guard import CopyGuard
from cluster.node.core import Core
from cluster.node.join.admission import StartOptions
from cluster.node.join.cluster_secret import MemberQuery
from cluster.node.join.member import ClusterMember
from cluster.node.join.member_queries import ask_members
from cluster.node.join.outdated_authority import REPLACE_RESTORED, is_authority_outdated
from cluster.transport.tls.identity import Authority

_CALL_SECONDS = 2.0  # a running member calls one that is down at least this often
_SEEDS_SECONDS = 3.0  # how long a start waits for seeds that are silent
_FIRST_RETRY_SECONDS = 1.0
_WAY_OUT = (
    f"{REPLACE_RESTORED}. If they have none, or if you have restored the store on purpose, return it to the time of "
    "this node, which undoes all later changes: stop the newer nodes, start the restored ones, and then replace the "
    "newer nodes in that way"
)


def describe_later_history(
    own: Layout,
    me: NodeId,
    authority: Authority,
    callers: Mapping[NodeId, str],
    layouts: Collection[Layout],
) -> str:
    """Returns what shows that a node's store has gone on without it, or "". Pure.

    Args:
        own: The node's layout, which must be known to be current since it got the `callers` and the `layouts`.
        me: The node's id.
        authority: The certificate authority that the node uses.
        callers: The nodes that have called it with a certificate of that authority, each with its host.
        layouts: Those that other nodes of its cluster have sent.
    """
    if own.has_former_members:
        return ""
    places = dict(callers)
    for layout in layouts:
        places |= {entry.node: entry.address for entry in layout.nodes}
    if strangers := places.keys() - own.members:
        return f"the node at {places[min(strangers)]} joined its cluster"
    for layout in layouts:
        if is_authority_outdated(layout, me, authority, has_next=False):
            return "the last rotation of the certificate authority"
    return ""


def _describe_suspicion(event: str) -> str:
    """Returns the warning of a node that cannot confirm what it was shown, because it has no quorum."""
    return (
        f"this node may have been restored from a copy that was made before {event}, so it forces no recovery until "
        "it is restarted without the newer nodes. If it has merely been down, start the other nodes, and it catches "
        f"up. If it was restored: {_WAY_OUT}"
    )


class LaterHistory:
    """The search of one member for a later history of its store. Both coroutines raise ConfigError if they find one."""

    def __init__(
        self,
        core: Core,
        guard: CopyGuard,
        slots: DriveSlots,
        member: ClusterMember,
        options: StartOptions,
    ) -> None:
        self._core = core
        self._guard = guard
        self._slots = slots
        self._member = member
        self._secret = options.secret
        self._missed_event = ""  # the result of `describe_later_history`, once it is certain
        self._layouts: list[Layout] = []  # those that have not been judged yet
        self._unasked: set[str] = set()  # the addresses that have yet to answer
        if self._secret is not None:
            self._unasked = {*options.seeds, *(entry.address for entry in core.layout.nodes)}

    async def check_at_start(self) -> None:
        """Gives the running nodes a few seconds to show a later history, before this one serves."""
        layout = self._core.layout
        if layout.has_former_members:
            return
        async with trio.open_nursery() as nursery:
            if len(layout.members) == 1:
                nursery.start_soon(self._guard.stranger_called.wait, _CALL_SECONDS)
            with trio.move_on_after(_SEEDS_SECONDS):
                await self._ask_seeds()
        await self._judge()
        self._refuse_if_outdated()

    async def watch(self) -> None:
        """Goes on for the nodes that were down at the start. It returns once the store has a former member."""
        await keep_running(self._search, task="later history", emit=self._core.runtime.emit)
        self._refuse_if_outdated()

    def _refuse_if_outdated(self) -> None:
        # An excluded node serves nothing anyway, and has other advice.
        if self._missed_event and not self._core.excluded.is_set():
            raise ConfigError(
                f"this node was restored from a copy that was made before {self._missed_event}, so it would serve an "
                f"outdated store. {_WAY_OUT}"
            )

    async def _search(self) -> None:
        pause = _FIRST_RETRY_SECONDS
        while not (self._missed_event or self._core.layout.has_former_members):
            has_work = self._unasked or self._layouts or self._guard.strangers
            await self._guard.stranger_called.wait(pause if has_work else math.inf)
            pause = min(2 * pause, REST_SECONDS)
            await self._ask_seeds()
            await self._judge()

    async def _ask_seeds(self) -> None:
        """Fetches the layout of each seed once. Peers that are up need not be asked, because they send their pings."""
        core = self._core
        up = (node for node in core.layout.members if core.is_up(node))
        self._unasked -= {"", core.addresses.own, *map(core.addresses.address_of, up)}
        async with trio.open_nursery() as nursery:
            for address in self._unasked:
                nursery.start_soon(self._ask_seed, address)

    async def _ask_seed(self, address: str) -> None:
        assert self._secret is not None
        core = self._core
        query = MemberQuery(name="", cluster=core.layout.cluster)
        for reply in await ask_members(self._secret, query, [address], core.runtime.rng):
            self._unasked.discard(address)
            if reply is not None:
                with suppress(ClusterError):
                    self._layouts.append(decode_layout(reply.layout))

    async def _judge(self) -> None:
        """Compares what other nodes have shown with the current layout. If that is unknown, it keeps it for later."""
        core = self._core
        callers = dict(self._guard.strangers)
        if any(core.me in layout.given_up_nodes for layout in self._layouts):
            core.excluded.set()
            core.on_peer_news()

        def describe(own: Layout) -> str:
            authority = self._member.identity.authority
            return describe_later_history(own, core.me, authority, callers, self._layouts)

        if event := describe(core.layout):
            try:
                self._missed_event = describe(await self._read_current_layout())
            except ClusterError:
                core.later_history = _describe_suspicion(event)
                return
        core.later_history = ""
        for node in callers:
            del self._guard.strangers[node]
        self._layouts = []

    async def _read_current_layout(self) -> Layout:
        """Returns a layout that lacks no change of which this node has merely not heard yet. Raises ClusterError.

        The only member needs no quorum for that if it has the layouts of all its drives. It must not wait for one,
        because a forced recovery of its rolled-back drives would split the store.
        """
        core = self._core
        has_all_copies = all(drive.layout is not None for drive in self._slots.drives)
        if has_all_copies and core.layout.members == [core.me]:
            return await core.agreement.open()
        return await core.agreement.refresh(core.registers)
