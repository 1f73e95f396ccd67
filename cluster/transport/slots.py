"""Shares a fixed number of connection slots fairly among the addresses of unauthenticated clients. Pure."""

from collections.abc import Callable, Hashable
from typing import Final

from cluster.base.listening import address_group

MAX_HANDSHAKES: Final = 256  # concurrent handshakes over TCP, and on each UDP socket
_SHARES: Final = 4


class FairSlots[Holder: Hashable]:
    """A limit on concurrent connections, of which one address (or one IPv6 /64) may hold at most a quarter.

    When all slots are taken, a new connection evicts the oldest one of the address that holds the most, provided that
    its own address holds fewer. Idle connections therefore cannot lock another address out, however many addresses they
    come from.
    """

    def __init__(self, total: int, evict: Callable[[Holder], object]) -> None:
        """`evict` must end the connection of a holder that has lost its slot."""
        self._total = total
        self._evict = evict
        self._groups: dict[Holder, Hashable] = {}  # oldest first
        self._held: dict[Hashable, int] = {}

    def __len__(self) -> int:
        return len(self._groups)

    def admits(self, host: str) -> bool:
        """Returns whether a client at this IP address may take a slot now."""
        held = self._held.get(address_group(host), 0)
        if held >= self._total // _SHARES:
            return False
        return len(self) < self._total or held < max(self._held.values())

    def acquire(self, host: str, holder: Holder) -> None:
        """Takes a slot for a client that `admits` has just allowed. If none is free, it evicts another holder."""
        if len(self) >= self._total:
            victim = max(self._groups, key=lambda other: self._held[self._groups[other]])
            self.release(victim)
            self._evict(victim)
        group = self._groups[holder] = address_group(host)
        self._held[group] = self._held.get(group, 0) + 1

    def release(self, holder: Holder) -> None:
        """Frees the holder's slot, if it still has one."""
        group = self._groups.pop(holder, None)
        if group is not None:
            self._held[group] -= 1
            if not self._held[group]:
                del self._held[group]
