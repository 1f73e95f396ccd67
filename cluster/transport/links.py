"""Keeps the connections to all peers: chooses one for a new stream, and finds those that are dead or not needed."""

from collections.abc import Callable, Iterator
from typing import Final

import attrs
import msgspec

from cluster.base.ids import NodeId
from cluster.transport.base import Medium, Traffic
from cluster.transport.mux.link import MuxLink

BEAT_SECONDS: Final = 0.4
_SILENT_BEATS = 4  # a peer that has said nothing for 1.6 to 2 seconds is dead
Key = tuple[NodeId, Traffic]


class LinkStatus(msgspec.Struct, frozen=True):
    """The state of one connection, for people."""

    peer: NodeId
    traffic: Traffic
    medium: Medium
    address: str
    streams: int


@attrs.define(eq=False)
class LinkEntry:
    """One connection, with its peer and its kind of traffic."""

    link: MuxLink
    peer: NodeId
    traffic: Traffic
    medium: Medium
    address: str
    dialler: NodeId
    silent: int = 0  # beats since the peer was heard
    spare: int = 0  # beats since it was last needed
    is_given_up: bool = False  # by this node, and not because the peer was silent

    def doubt(self) -> None:
        """Gives the peer one second to answer, because it may be gone."""
        self.link.has_heard()
        self.silent = max(self.silent, _SILENT_BEATS - 3)
        self.link.ping()

    @property
    def status(self) -> LinkStatus:
        """Describes the connection for people."""
        return LinkStatus(
            self.peer, self.traffic, self.medium, self.address, self.link.open_streams
        )


class Links:
    """The connections that are up.

    Two nodes may dial each other at once. Both then use the connection that the node with the lower id has dialled, and
    close the other one after its last stream.
    """

    def __init__(self, me: NodeId, is_member: Callable[[NodeId], bool]) -> None:
        self._me, self._is_member = me, is_member
        self._entries: dict[Key, list[LinkEntry]] = {}

    def __iter__(self) -> Iterator[LinkEntry]:
        """Goes through all connections, including those that are ending."""
        return iter([entry for entries in self._entries.values() for entry in entries])

    def add(self, entry: LinkEntry) -> None:
        """Adds a connection that is up. Of two from one node the later counts, because that node may have restarted."""
        entries = self._entries.setdefault((entry.peer, entry.traffic), [])
        entries.insert(0, entry)
        entries.sort(key=lambda one: one.dialler)

    def remove(self, entry: LinkEntry) -> None:
        """Removes a connection that has ended."""
        entries = self._entries[entry.peer, entry.traffic]
        entries.remove(entry)
        if not entries:
            del self._entries[entry.peer, entry.traffic]
        for other in self:
            if other.peer == entry.peer and not entry.is_given_up:
                other.doubt()

    def find(self, key: Key) -> MuxLink | None:
        """Finds the connection for a new stream. None: one must be dialled."""
        for entry in self._entries.get(key, ()):
            if entry.link.is_up:
                return entry.link
        return None

    def beat(self, *, is_late: bool) -> None:
        """Pings silent peers, and closes connections that are dead or not needed.

        `is_late`: this node was asleep, and could not hear the peers.
        """
        for entry in self:
            link = entry.link
            is_silent = not (link.has_heard() or is_late)
            entry.silent = entry.silent + 1 if is_silent else 0
            is_spare = link is not self.find((entry.peer, entry.traffic)) and not link.open_streams
            entry.spare = entry.spare + 1 if is_spare and entry.dialler == self._me else 0
            if not self._is_member(entry.peer):
                link.close(f"node {entry.peer} is not in the layout")
            elif entry.silent >= _SILENT_BEATS:
                link.close(f"node {entry.peer} is silent")
            elif entry.spare > _SILENT_BEATS:
                entry.is_given_up = True
                link.close("there is another connection")
            elif entry.silent:
                link.ping()
