"""A cache of register contents that decides how long an entry may be used before it must be read again (ADR 9).

An entry may be used for one lease, or longer while no quorum responds. The lease counts from the *start* of the read,
because a read reflects every change that was acknowledged before it started. Outside an outage, a revocation therefore
takes effect at most one lease after it was acknowledged.
"""

from collections.abc import Iterable

import attrs

from cluster.access.records import SIGN_OUTS, Record
from cluster.base.clock import Ballot
from cluster.state.secrets import KeyPair

NEVER = float("-inf")


@attrs.frozen(kw_only=True)
class KnownKey:
    """A cached access key, with its secret decrypted."""

    user: str
    user_id: bytes
    disabled: bool
    secret: str = attrs.field(repr=False)
    expires_ms: int | None = None
    policy: str = ""
    generation: bytes = b""


KnownRecord = Record | KnownKey | KeyPair  # KeyPair is the root key pair


@attrs.frozen(kw_only=True)
class LeaseSettings:
    """The lease durations in seconds, and the cache's capacity in entries."""

    lease: float = 2.0  # how long an entry is used without reading it again
    outage: float = 60.0  # maximum age of an entry that is used while no quorum responds
    max_known: int = 10_000
    max_absent: int = 4_096


@attrs.define
class LeaseEntry:
    """A cache entry: the content of a register at its last read."""

    known: KnownRecord | None  # None if the register is empty
    version_ballot: Ballot | None
    began: float  # time when the read began
    failed_at: float = NEVER  # when a later read last failed for lack of a quorum


class Leases:
    """The cached registers, by name.

    Empty registers are cached separately, so that a flood of unknown keys cannot evict known ones.
    """

    def __init__(self, settings: LeaseSettings) -> None:
        self.settings = settings
        self._known: dict[bytes, LeaseEntry] = {}
        self._absent: dict[bytes, LeaseEntry] = {}
        self.changes = 0  # incremented when an entry changes or is invalidated

    def find(self, name: bytes) -> LeaseEntry | None:
        """Returns the cached entry regardless of its age, or None."""
        return self._known.get(name) or self._absent.get(name)

    def is_usable(self, kept: LeaseEntry, *, now: float, since: float) -> bool:
        """Returns whether a request that arrived at `since` may use the entry at `now`.

        It may if the entry was read within the last lease, or after the request arrived, however long that read took.
        An older entry serves for one lease after each failed read, up to the limit for outages.
        """
        if kept.began >= min(since, now - self.settings.lease):
            return True
        is_in_outage = now - kept.failed_at <= self.settings.lease
        return is_in_outage and self._lasts_in_outage(kept, now)

    def _lasts_in_outage(self, kept: LeaseEntry, now: float) -> bool:
        return now - kept.began <= self.settings.outage

    def keep(
        self, name: bytes, known: KnownRecord | None, version_ballot: Ballot | None, began: float
    ) -> None:
        """Caches the result of a read that started at `began`."""
        before = self._known.pop(name, None) or self._absent.pop(name, None)
        if before is not None and before.known is not known:
            self.changes += 1
        if known is None:
            table = self._absent
            limit = self.settings.max_absent
        else:
            table = self._known
            limit = self.settings.max_known
        if len(table) >= limit:
            del table[next(iter(table))]  # the oldest
        table[name] = LeaseEntry(known, version_ballot, began)

    def extend_in_outage(self, name: bytes, now: float) -> bool:
        """Extends an entry's lease after a read found no quorum. Returns False if it is missing or too old."""
        # The absence of a sign-out is what keeps a session valid.
        kept = self.find(name) if name.startswith(SIGN_OUTS) else self._known.get(name)
        if kept is None or not self._lasts_in_outage(kept, now):
            return False
        kept.failed_at = now
        return True

    def invalidate(self, names: Iterable[bytes]) -> None:
        """Drops the entries of registers that may have changed."""
        self.changes += 1
        for name in names:
            self._known.pop(name, None)
            self._absent.pop(name, None)

    def __len__(self) -> int:
        return len(self._known) + len(self._absent)
