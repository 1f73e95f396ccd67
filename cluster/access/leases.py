"""Decides how long the content of a register may be used before it is read again. Pure.

That is a lease, or longer while no quorum answers. The lease counts from the moment when the read *began*, because the
read shows every change that was acknowledged before. So each decision that is made later than a revocation's
acknowledgement plus the lease obeys the revocation.
"""

from collections.abc import Iterable

import attrs

from cluster.access.records import Policy, User
from cluster.base.clock import Ballot
from cluster.state.secrets import KeyPair

NEVER = float("-inf")


@attrs.frozen(kw_only=True)
class KnownKey:
    """An access key as it is kept in memory, with its secret in the clear."""

    user: str
    user_id: bytes
    disabled: bool
    secret: str = attrs.field(repr=False)


KnownRecord = User | KnownKey | Policy | KeyPair  # a KeyPair is root's


@attrs.frozen(kw_only=True)
class LeaseSettings:
    """Seconds, and the sizes of the tables."""

    lease: float = 2.0  # use without another read
    outage: float = 60.0  # use while no quorum answers, since the last read that succeeded
    max_known: int = 10_000
    max_absent: int = 4_096


@attrs.define
class Kept:
    """The content of a register when it was last read."""

    known: KnownRecord | None  # None: the register is empty
    stamp: Ballot | None
    began: float  # time when the read began
    failed_at: float = NEVER  # time when no quorum answered a later read


class Leases:
    """The registers that were read, by name.

    Empty ones have a table of their own, so that many unknown keys displace no known one.
    """

    def __init__(self, settings: LeaseSettings) -> None:
        self.settings = settings
        self._known: dict[bytes, Kept] = {}
        self._absent: dict[bytes, Kept] = {}
        self.changes = 0  # rises when content is replaced by other content, or dropped

    def find(self, name: bytes) -> Kept | None:
        """Finds the last content, however old."""
        return self._known.get(name) or self._absent.get(name)

    def is_usable(self, kept: Kept, *, now: float, since: float) -> bool:
        """Decides whether a request that came at `since` may use the content at `now`."""
        if kept.began >= min(since, now - self.settings.lease):
            return True
        return now - kept.failed_at <= self.settings.lease and self._lasts_in_outage(kept, now)

    def _lasts_in_outage(self, kept: Kept, now: float) -> bool:
        return kept.known is not None and now - kept.began <= self.settings.outage

    def keep(
        self, name: bytes, known: KnownRecord | None, stamp: Ballot | None, began: float
    ) -> None:
        """Keeps the answer to a read that began at `began`."""
        before = self._known.pop(name, None) or self._absent.pop(name, None)
        self.changes += before is not None and before.known is not known
        table, limit = (
            (self._absent, self.settings.max_absent)
            if known is None
            else (self._known, self.settings.max_known)
        )
        if len(table) >= limit:
            del table[next(iter(table))]  # the oldest
        table[name] = Kept(known, stamp, began)

    def extend_in_outage(self, name: bytes, now: float) -> bool:
        """Extends the use of the content after no quorum has answered; False: it is too old for that."""
        kept = self._known.get(name)
        if kept is None or not self._lasts_in_outage(kept, now):
            return False
        kept.failed_at = now
        return True

    def invalidate(self, names: Iterable[bytes]) -> None:
        """Drops the content of registers that may have changed."""
        self.changes += 1
        for name in names:
            self._known.pop(name, None)
            self._absent.pop(name, None)

    def __len__(self) -> int:
        return len(self._known) + len(self._absent)
