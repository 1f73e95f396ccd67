"""Limits the failed attempts to sign in at one node, by the generic cell rate algorithm (ITU-T I.371)."""

from cluster.base.listening import address_group
from s3.http.rate_limits import RateTable

SECONDS_PER_ATTEMPT = 30.0  # once a burst is used up
ADDRESS_BURST = 10
NAME_BURST = 20
_MAX_PAIRS = 4096


class SignInAttempts:
    """The recent failures of each address, and of each user name or access key.

    The limit of a name stops guessing from many addresses. It does not apply to an address from which that name has
    signed in before, so that strangers cannot lock a user out. Times are monotonic seconds.
    """

    def __init__(self) -> None:
        # In one table, a new name could take the slot of the new address with which it comes.
        self._tables = {"address": RateTable(), "name": RateTable()}
        self._familiar: dict[int, None] = {}  # hashes of names with addresses, oldest first
        # By the same hashes, the attempts that have counted against the name. One may end after another has succeeded.
        self._counted: dict[int, int] = {}

    def begin(self, name: str, address: str, now: float) -> float:
        """Counts an attempt as a failure and returns 0, or returns the seconds until one is allowed."""
        limits = [(*self._find_slot("address", address_group(address)), ADDRESS_BURST)]
        pair = _pair(name, address)
        if pair not in self._familiar:
            limits.append((*self._find_slot("name", name), NAME_BURST))
        # A slot holds the time at which all its failures are forgotten. A burst may run ahead of that.
        wait = max(
            table.times[slot] - now - (burst - 1) * SECONDS_PER_ATTEMPT
            for table, slot, burst in limits
        )
        if wait > 0:
            return wait
        for table, slot, _ in limits:
            table.times[slot] = max(table.times[slot], now) + SECONDS_PER_ATTEMPT
        if pair not in self._familiar:
            _put_last(self._counted, pair, self._counted.get(pair, 0) + 1)
        return 0.0

    def refund(self, name: str, address: str) -> None:
        """Takes back an attempt whose secret was right, or was not checked."""
        self.refund_address(address)
        pair = _pair(name, address)
        if self._counted.get(pair):
            self._counted[pair] -= 1
            self._take_back("name", name)

    def refund_address(self, address: str) -> None:
        """Takes back an attempt from the limit of its address, and leaves it in that of its name."""
        self._take_back("address", address_group(address))

    def succeed(self, name: str, address: str) -> None:
        """Takes back an attempt, and exempts its address from the limit of the name."""
        self.refund(name, address)
        _put_last(self._familiar, _pair(name, address), None)

    def _take_back(self, kind: str, value: str) -> None:
        table, slot = self._find_slot(kind, value)
        table.times[slot] -= SECONDS_PER_ATTEMPT

    def _find_slot(self, kind: str, value: str) -> tuple[RateTable, int]:
        table = self._tables[kind]
        return table, table.find_slot(hash((kind, value)))


def _pair(name: str, address: str) -> int:
    return hash((name, address_group(address)))


def _put_last[T](table: dict[int, T], pair: int, value: T) -> None:
    table.pop(pair, None)
    table[pair] = value
    if len(table) > _MAX_PAIRS:
        del table[next(iter(table))]
