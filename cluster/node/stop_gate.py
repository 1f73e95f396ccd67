"""The stop gate: decides whether nodes can stop now without failing a request, by asking all nodes (ADR 23).

Each node replies with its *outlook*: the drives that it cannot use, and its uploads in flight. Two things prevent a
stop. A *shortfall* means that too few drives would remain for the quorums or the code. An *exposure* means that enough
drives would remain, but that some object still lacks shards on them, and would be unreadable.
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial

import msgspec
import trio

from cluster.base.errors import UnavailableError
from cluster.base.ids import DriveId, NodeId
from cluster.base.supervision import run_together
from cluster.drives.drive import ANSWERING, FULL, DriveError
from cluster.drives.slow_drives import DriveAccess
from cluster.engine.hosted_drive import HostedDrive
from cluster.healing.repair.exposure import find_lagging_drive, has_exposed_body
from cluster.healing.row_repair import Copier
from cluster.healing.settings import HealingSettings
from cluster.layout.names import node_names
from cluster.layout.partitions import KeySpace
from cluster.node.gateways.group import GatewayGroup
from cluster.objects.context import StoreContext
from cluster.rpc import messages as rpc
from cluster.rpc.errors import CALL_ERRORS
from cluster.rpc.messages import StopIntent
from cluster.rpc.node import RemoteNode
from cluster.rpc.peers import Peers
from cluster.topology.layout_drives import LayoutDrives
from cluster.topology.stopping import describe_shortfall, drives_on, partitions_with
from cluster.topology.tolerance import tolerates

_REPLY_SECONDS = 3.0  # a peer that takes longer counts as down
_LOCATION_SECONDS = 2.0  # a drive that takes longer to confirm its location counts as slow
_CATCH_UP_SECONDS = 4.0  # how long one check waits for imminent repairs
_POLL_SECONDS = 0.5
_SEARCH_SECONDS = 12.0
_WARNING_LENGTH = 1000
_CHECK_MS = 60_000  # no check lasts longer

Outlooks = Mapping[NodeId, rpc.StopOutlook]  # of the nodes that replied, including this one


class Obstacle(msgspec.Struct, frozen=True):
    """A reason why nodes cannot stop now."""

    reason: str
    is_permanent: bool = False  # it applies even if all other nodes and drives are healthy


class StopGate:
    """Runs stop checks for this node, and answers those of other nodes."""

    def __init__(
        self,
        context: StoreContext,
        peers: Peers,
        drives: LayoutDrives,
        own: Callable[[], Mapping[DriveId, HostedDrive]],
        settings: HealingSettings,
        gateways: GatewayGroup,
        warnings: Mapping[str, str],
    ) -> None:
        # A node without the master key lends its drives, but serves no client. If stops counted on those drives, a
        # rolling restart would go on until no node serves.
        self.lacks_key = False
        self._warnings = warnings
        self._context = context
        self._peers = peers
        self._drives = drives
        self._own = own
        self._settings = settings
        self._gateways = gateways

    async def check(self, nodes: Collection[NodeId], *, spared_ms: int = 0) -> Obstacle | None:
        """Returns why these nodes cannot stop, or None if they can. Changes nothing, and takes up to 27 s.

        Only writes before the call are considered, excluding those of the last `spared_ms` milliseconds.
        """
        outlooks = await self.announce(nodes, StopIntent.ASK)
        obstacle = self.find_shortfall(nodes, outlooks)
        return obstacle or await self.find_exposure(nodes, outlooks, spared_ms=spared_ms)

    async def check_drive(self, drive: DriveId) -> Obstacle | None:
        """Like `check`, but for one drive."""
        outlooks = await self.survey()
        obstacle = self.find_shortfall((), outlooks, {drive})
        return obstacle or await self.find_exposure((), outlooks, {drive})

    async def can_lose(self, drives: Collection[DriveId]) -> bool:
        """Returns whether the drives in service are shown to have every object, so that these need never return.

        A stop makes nothing worse for an object that is unreadable already, but the loss of an absent drive does.
        """
        outlooks = await self.survey()
        gone = {*drives, *self._list_absences((), outlooks)}
        if tolerates(self._context.layout(), gone).read_drives < 0:
            return False
        return await self.find_exposure((), outlooks, gone, counts_absent=True) is None

    async def survey(self) -> Outlooks:
        """Returns the current outlooks, for a decision about any nodes or drives. See `announce`."""
        return await self.announce([self._context.node_id], StopIntent.ASK)

    async def announce(self, nodes: Collection[NodeId], intent: StopIntent) -> Outlooks:
        """Announces the intent to this node and then to all peers that are up, and collects replies for up to 5 s.

        An ASK without nodes is cheaper than the others, but the `down` of its outlooks may be as old as a rest of the
        pings, or the last periodic check of a drive's location.
        """
        request = rpc.AnnounceStop(tuple(nodes), intent)
        me = self._context.node_id
        outlooks = {me: await self.answer(me, request)}

        async def notify(peer: RemoteNode) -> None:
            with suppress(*CALL_ERRORS), peer.while_up():
                reply = await peer.ask(request)
                if isinstance(reply, rpc.StopOutlook):
                    outlooks[peer.peer] = reply

        with trio.move_on_after(_REPLY_SECONDS):
            async with trio.open_nursery() as nursery:
                for peer in self._peers.known():
                    nursery.start_soon(notify, peer)
        return outlooks

    async def answer(self, sender: NodeId, request: rpc.AnnounceStop) -> rpc.StopOutlook:
        """Records an announcement, and returns this node's view of the cluster, including that of its gateways."""
        notices = self._context.stop_notices
        intent = request.intent
        nodes = [NodeId(node) for node in request.nodes]
        is_notice = intent in {StopIntent.PREPARE, StopIntent.MAINTAIN}
        if is_notice:
            in_maintenance = intent is StopIntent.MAINTAIN
            notices.add(sender, nodes, trio.current_time(), in_maintenance=in_maintenance)
        elif intent is StopIntent.WITHDRAW:
            notices.drop(sender)
        is_about_stop = bool(nodes) or intent is not StopIntent.ASK
        unconfirmed, hanging = await self._refresh_view() if is_about_stop else ([], set())
        down = self._drives.find_down() | drives_on(self._context.layout(), unconfirmed)
        if self.lacks_key and is_about_stop:
            down |= drives_on(self._context.layout(), [self._context.node_id])
        now = trio.current_time()
        monitor = self._context.write_monitor
        own = rpc.StopOutlook(
            slow=tuple(
                sorted(hanging.union(monitor.slow_drives.find(DriveAccess.SHARD_WRITE, now)))
            ),
            left_out={bytes(drive): age for drive, age in monitor.list_left_out(now).items()},
            queued=self._context.uploads.waiting,
            warnings=tuple(
                text[:_WARNING_LENGTH].encode(errors="replace").decode()
                for text in self._warnings.values()
                if text
            ),
            leaving=tuple(sorted(notices.leaving(now))),
            down=tuple(sorted(down)),
            uploads=notices.count_earlier_uploads(sender) if is_notice else 0,
            settle_ms=int(1000 * notices.seconds_to_settle(sender if is_notice else None, now)),
            has_checks=False,
        )
        return await self._gateways.add_outlooks(own, sender if is_notice else None)

    async def _refresh_view(self) -> tuple[list[NodeId], set[DriveId]]:
        """Pings the peers, and has this node's drives check their locations. Returns those that take too long.

        An idle drive would otherwise notice only after seconds that its disk has gone.
        """
        unconfirmed = list[NodeId]()
        hanging = set[DriveId]()

        async def ping_peers() -> None:
            unconfirmed.extend(await self._peers.wait_current())

        async def check_location(drive: HostedDrive) -> None:
            # After an error, the state of the drive says what is wrong.
            with trio.move_on_after(_LOCATION_SECONDS) as waiting, suppress(DriveError):
                await drive.check_location()
            if waiting.cancelled_caught:
                hanging.add(drive.drive_id)

        drives = [drive for drive in self._own().values() if drive.state in ANSWERING]
        await run_together(ping_peers, *(partial(check_location, drive) for drive in drives))
        return unconfirmed, hanging

    def find_shortfall(
        self, nodes: Collection[NodeId], outlooks: Outlooks, drives: Collection[DriveId] = ()
    ) -> Obstacle | None:
        """Returns an obstacle if too few drives would remain without `nodes` and the further `drives`.

        A drive of another node counts as absent if any node cannot use it. The obstacle is permanent if waiting cannot
        help, because the stop would be refused even with all other drives in service, and none is still being filled.
        """
        layout = self._context.layout()
        stopping = drives_on(layout, nodes).union(drives)
        absences = self._list_absences(nodes, outlooks, drives)
        inherent_shortfall = describe_shortfall(layout, stopping)
        refs = layout.all_drives()
        full = {ref.drive for ref in refs if self._drives.drive(ref).state in FULL}
        shortfall = describe_shortfall(layout, stopping, absences.keys(), full)
        if not shortfall:
            return None
        positions = [
            position for partition in layout.partitions for position in partition.positions
        ]
        if inherent_shortfall and all(
            position.voting and position.data_complete for position in positions
        ):
            return Obstacle(
                f"{inherent_shortfall}, even with all other drives in service", is_permanent=True
            )
        causes = list(dict.fromkeys(absences.values()))[:3]
        if any(
            not position.data_complete and position.recovery != "lost" for position in positions
        ):
            causes.append("a new drive is still being filled")
        return Obstacle(f"{shortfall} ({'; '.join(causes)})" if causes else shortfall)

    async def find_exposure(
        self,
        nodes: Collection[NodeId],
        outlooks: Outlooks,
        drives: Collection[DriveId] = (),
        *,
        spared_ms: int = 0,
        counts_absent: bool = False,
    ) -> Obstacle | None:
        """Returns an obstacle if an object would be unreadable without `nodes` and the further `drives`.

        It considers the writes before the `outlooks`, except those of the last `spared_ms` milliseconds. It waits a few
        seconds for repairs that are about to end. With `counts_absent`, those of these drives that are absent already
        are treated as if they were in service, and had all their shards.
        """
        # The replies have advanced the hybrid clock past all these writes.
        now_ms = self._context.clock.tick().hlc
        # Writes with these hybrid times are too recent to count, or were made during the check.
        ignored = range(now_ms + 1 - spared_ms, now_ms + _CHECK_MS)
        if not spared_ms:
            # Wait until the shards that recent uploads have left out are in the repair queues.
            await trio.sleep(max(outlook.settle_ms for outlook in outlooks.values()) / 1000)
        retry_until = trio.current_time() + _CATCH_UP_SECONDS
        reason = "the repair queues are too long to be checked in time"
        with trio.move_on_after(_SEARCH_SECONDS):
            while True:
                try:
                    reason = await self._describe_exposure(
                        nodes, outlooks, drives, ignored, counts_absent=counts_absent
                    )
                except UnavailableError as error:
                    reason = str(error)
                if not reason:
                    return None
                if trio.current_time() >= retry_until:
                    break
                await trio.sleep(_POLL_SECONDS)
        return Obstacle(f"{reason} (see `storectl heal status`)")

    async def _describe_exposure(
        self,
        nodes: Collection[NodeId],
        outlooks: Outlooks,
        drives: Collection[DriveId],
        ignored: range,
        *,
        counts_absent: bool,
    ) -> str:
        """Returns why an object may be unreadable after the stop, or "". Writes at `ignored` times do not count.

        A drive learns of a missing shard in stages. So this first looks for a remaining drive that has not even
        received the records of some writes, and then searches the repair queues.
        """
        context = self._context
        layout = context.layout()
        absent = self._list_absences(nodes, outlooks, drives).keys()
        stopping = drives_on(layout, nodes).union(drives)
        if not counts_absent:
            stopping -= absent
        gone = stopping | absent
        key_spaces = dict.fromkeys(map(KeySpace.of, partitions_with(layout, stopping)))
        copiers = [Copier(context.registers, key_space, self._settings) for key_space in key_spaces]
        for copier in copiers:
            lagging = await find_lagging_drive(copier, gone, ignored)
            if lagging is not None:
                host = next(ref.node for ref in layout.all_drives() if ref.drive == lagging)
                return f"node {node_names(layout.nodes)[host]} is still catching up on writes that it missed"
        for copier in copiers:
            if await has_exposed_body(copier, context.drives_of, gone, stopping, ignored):
                return (
                    "objects would be unreadable, because shards on other nodes are not rebuilt yet"
                )
        return ""

    def _list_absences(
        self, nodes: Collection[NodeId], outlooks: Outlooks, drives: Collection[DriveId] = ()
    ) -> dict[DriveId, str]:
        """Returns the drives that cannot be counted on, each with the reason.

        A drive of another node is absent if any node cannot use it. A drive of the stopping `nodes`, or one of the
        stopping `drives`, is absent only if no node can, in which case the stop does not make it worse. The drives of a
        stopping node that does not answer are not absent, because the store may be waiting for their return.
        """
        layout = self._context.layout()
        names = node_names(layout.nodes)
        leaving = {node for outlook in outlooks.values() for node in outlook.leaving}
        down_per_node = [set(outlook.down) for outlook in outlooks.values()]
        slow = {drive for outlook in outlooks.values() for drive in outlook.slow}
        absences = {}
        for ref in layout.all_drives():
            is_down_for_node = [ref.drive in down for down in down_per_node]
            if ref.node in nodes or ref.drive in drives:
                if ref.node in outlooks and all(is_down_for_node):
                    absences[ref.drive] = f"drive {ref.drive.hex()[:8]} is out of service"
            elif ref.node not in outlooks:
                absences[ref.drive] = f"node {names[ref.node]} does not answer"
            elif ref.node in leaving:
                absences[ref.drive] = f"node {names[ref.node]} is in maintenance, or about to stop"
            elif ref.drive in outlooks[ref.node].down:
                absences[ref.drive] = (
                    f"drive {ref.drive.hex()[:8]} of node {names[ref.node]} is out of service"
                )
            elif any(is_down_for_node):
                absences[ref.drive] = f"not all nodes reach node {names[ref.node]}"
            elif ref.drive in slow:
                absences[ref.drive] = (
                    f"drive {ref.drive.hex()[:8]} of node {names[ref.node]} is far slower than the others"
                )
        return absences
