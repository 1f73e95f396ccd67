"""Drives the failure detector: pings peers, answers their pings, and sends the layout to peers with an older one."""

import math
from typing import Protocol

import msgspec
import trio
from msgspec.structs import replace

from cluster.base.errors import ClusterError
from cluster.base.ids import NodeId
from cluster.base.runtime import Runtime
from cluster.layout.document import Layout
from cluster.layout.names import name_of
from cluster.membership.addresses import AddressBook
from cluster.membership.detector import Detector, DetectorSettings, PeerStateChanged
from cluster.membership.messages import (
    Heartbeat,
    HeartbeatError,
    decode_heartbeat,
    encode_heartbeat,
)


class PeerUnreachableError(Exception):
    """A peer did not answer. `refused`: no connection to it could be made."""

    def __init__(self, message: str, *, refused: bool) -> None:
        super().__init__(message)
        self.refused = refused


class PeerCaller(Protocol):
    """Sends pings to peers; the transport implements it."""

    async def ping(self, peer: NodeId, data: bytes) -> bytes:
        """Sends a heartbeat to a peer, and returns its answer. The caller sets the deadline, and may cancel.

        Both are at most MAX_HEARTBEAT_BYTES long. Raises PeerUnreachableError.
        """
        ...


class LayoutHolder(Protocol):
    """Holds this node's layout; cluster.topology.agreement implements it, above this package."""

    @property
    def current(self) -> Layout:
        """The layout in force."""
        ...

    @property
    def encoded(self) -> bytes:
        """Its stored form."""
        ...

    async def adopt(self, data: bytes) -> bool:
        """Adopts a newer layout durably; True: it was newer. Raises ClusterError for invalid bytes."""
        ...


class LayoutNotAdopted(msgspec.Struct, frozen=True):
    """Event: this node refused a layout that a peer sent."""

    peer: str  # its name
    reason: str


class Membership:
    """Knows which nodes of the cluster are alive.

    `run` must run as a task, the transport passes pings to `answer`, and `wake` must be called when the layout has
    changed.
    """

    def __init__(
        self,
        me: NodeId,
        caller: PeerCaller,
        layouts: LayoutHolder,
        runtime: Runtime,
        *,
        settings: DetectorSettings | None = None,
    ) -> None:
        self.detector = Detector(
            me, incarnation=runtime.wall_ms(), now=trio.current_time(), settings=settings
        )
        self.addresses = AddressBook(me, lambda: layouts.current)
        self._caller, self._layouts, self._runtime = caller, layouts, runtime
        self._epoch = 0  # of the layout that the detector knows
        self._woken = trio.Event()
        self._follow_layout()

    async def run(self) -> None:
        """Pings the peers until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                self._woken = trio.Event()  # before the check, so that no wake-up is lost
                now = trio.current_time()
                self._follow_layout()
                self._publish(self.detector.tick(now))
                for peer in self.detector.due_pings(now):
                    nursery.start_soon(self._ping, peer)
                with trio.move_on_at(self.detector.next_deadline(now)):
                    await self._woken.wait()

    def wake(self) -> None:
        """Makes `run` check again: the layout has changed, or a peer is due."""
        self._woken.set()

    def ping_soon(self, peer: NodeId) -> None:
        """Pings a peer now, because it has news."""
        self.detector.ping_soon(trio.current_time(), [peer])
        self.wake()

    async def answer(self, sender: NodeId, data: bytes) -> bytes:
        """Answers a ping of the node that the transport has authenticated, member or not. Raises HeartbeatError."""
        ping = decode_heartbeat(data)
        if ping.node != sender:
            raise HeartbeatError(f"node {sender} pings as node {ping.node}")
        await self._adopt_layout(sender, ping)
        self._hear_addresses(ping)
        self._publish(self.detector.on_ping(trio.current_time(), ping))
        return encode_heartbeat(self._heartbeat(ping.epoch))

    # -- inside

    async def _ping(self, node: NodeId) -> None:
        peer = self.detector.peers.get(node)
        if peer is None:
            return
        sent_at = trio.current_time()
        # A peer that has not answered yet gets no layout: its epoch is not known.
        ping = self._heartbeat(peer.epoch or math.inf)
        answer = b""
        try:
            with trio.move_on_after(self.detector.settings.ping) as scope:
                answer = await self._caller.ping(node, encode_heartbeat(ping))
            if scope.cancelled_caught:
                return  # the detector counts silence by itself
            heard = decode_heartbeat(answer)
        except PeerUnreachableError as error:
            if error.refused:
                self._publish(self.detector.on_refusal(trio.current_time(), node))
                self.wake()
            return
        except HeartbeatError:
            return  # a peer of an unknown version counts as silent
        if heard.node != node:
            return
        self._publish(self.detector.on_answer(trio.current_time(), sent_at, heard))
        await self._adopt_layout(node, heard)
        self._hear_addresses(heard)
        if heard.epoch < self._layouts.current.epoch and not ping.layout:
            self.detector.ping_soon(trio.current_time(), [node])
            self.wake()

    def _hear_addresses(self, heartbeat: Heartbeat) -> None:
        """Notes the addresses of a heartbeat. If its sender has moved, all peers are told at once."""
        if self.addresses.hear(heartbeat.node, heartbeat.addresses):
            self.detector.ping_soon(trio.current_time(), list(self.detector.peers))
            self.wake()

    async def _adopt_layout(self, peer: NodeId, heartbeat: Heartbeat) -> None:
        if not heartbeat.layout:
            return
        try:
            is_newer = await self._layouts.adopt(heartbeat.layout)
        except ClusterError as error:
            self._runtime.emit(LayoutNotAdopted(name_of(self._layouts.current, peer), str(error)))
            return
        if is_newer:
            self.wake()

    def _follow_layout(self) -> None:
        """After a change of the layout: updates the watched peers, and pings all of them at once to spread it."""
        layout = self._layouts.current
        if layout.epoch == self._epoch:
            return
        nodes = layout.members
        now = trio.current_time()
        self._publish(self.detector.set_members(now, nodes))
        if self._epoch:  # at the start the pings stay spread
            self.detector.ping_soon(now, nodes)
        self._epoch = layout.epoch

    def _publish(self, changes: list[PeerStateChanged]) -> None:
        for change in changes:
            self._runtime.emit(replace(change, name=name_of(self._layouts.current, change.node)))

    def _heartbeat(self, their_epoch: float) -> Heartbeat:
        mine = self._layouts.current.epoch
        layout = self._layouts.encoded if their_epoch < mine else b""
        heartbeat = self.detector.heartbeat(trio.current_time(), mine, layout)
        return replace(heartbeat, addresses=self.addresses.to_tell())
