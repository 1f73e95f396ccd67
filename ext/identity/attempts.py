"""Limits the failed attempts to sign in at one node, by the generic cell rate algorithm (ITU-T I.371)."""

from cluster.base.listening import address_group
from s3.http.rate_limits import RateTable

SECONDS_PER_ATTEMPT = 30.0  # once a burst is used up
ADDRESS_BURST, NAME_BURST = 10, 20
_MAX_FAMILIAR = 4096


class SignInAttempts:
    """The recent failures of each address, and of each user name or access key.

    The limit of a name stops guessing from many addresses. It does not apply to an address from which that name has
    signed in before, so that strangers cannot lock a user out. Times are monotonic seconds.
    """

    def __init__(self) -> None:
        self._table = RateTable()
        self._familiar: dict[int, None] = {}  # hashes of names with addresses, oldest first

    def begin(self, name: str, address: str, now: float) -> float:
        """Counts an attempt as a failure and returns 0, or returns the seconds until one is allowed."""
        slots = self._slots(name, address)
        times = self._table.times
        wait = max(times[slot] - now - (burst - 1) * SECONDS_PER_ATTEMPT for slot, burst in slots)
        if wait > 0:
            return wait
        for slot, _ in slots:
            times[slot] = max(times[slot], now) + SECONDS_PER_ATTEMPT
        return 0.0

    def refund(self, name: str, address: str) -> None:
        """Takes back an attempt whose secret was right, or was not checked."""
        for slot, _ in self._slots(name, address):
            self._table.times[slot] -= SECONDS_PER_ATTEMPT

    def succeed(self, name: str, address: str) -> None:
        """Takes back an attempt, and exempts its address from the limit of the name."""
        self.refund(name, address)
        pair = hash((name, address_group(address)))
        self._familiar.pop(pair, None)
        self._familiar[pair] = None
        if len(self._familiar) > _MAX_FAMILIAR:
            del self._familiar[next(iter(self._familiar))]

    def _slots(self, name: str, address: str) -> list[tuple[int, int]]:
        group = address_group(address)
        limits = [(("address", group), ADDRESS_BURST)]
        if hash((name, group)) not in self._familiar:
            limits.append((("name", name), NAME_BURST))
        return [(self._table.find_slot(hash(key)), burst) for key, burst in limits]
