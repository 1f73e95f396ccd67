"""Counts the recent requests of one process by client and by bucket. This module performs no I/O."""

from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from cluster.admin.api.feed import ActiveShare, RequestRecord
from cluster.node.queries import ProcessQuery
from ext.audit.feed import WATCH_MS

_WINDOW_SECONDS = 10
_MAX_NAMES = 1000  # clients, and buckets, in one second
_OTHERS = ("(others)", "")

# The requests, the errors, and the received and sent bytes, by name and address.
_Totals = dict[tuple[str, str], list[float]]


class _Second(NamedTuple):
    """The totals of one second of the steady clock."""

    second: int
    clients: _Totals
    buckets: _Totals


class ProcessActivity(msgspec.Struct, frozen=True):
    """The rates of one process."""

    clients: list[ActiveShare]
    buckets: list[ActiveShare]


class CountActivity(ProcessQuery[ProcessActivity], frozen=True):
    """Asks for the rates of the last ten seconds before `now_ms` of the steady clock."""

    now_ms: int


class ActivityCounter:
    """Totals for each of the last seconds, which are kept only while someone polls them."""

    def __init__(self) -> None:
        self._seconds = deque[_Second](maxlen=_WINDOW_SECONDS + 1)
        self._watched_since = 0
        self._watched_until = 0

    def is_wanted(self, now_ms: int) -> bool:
        """Returns whether requests are counted now."""
        return now_ms <= self._watched_until

    def add(self, record: RequestRecord, now_ms: int) -> None:
        """Counts a request in the second in which it has ended."""
        second = now_ms // 1000
        if not self._seconds or self._seconds[-1].second != second:
            self._seconds.append(_Second(second, clients={}, buckets={}))
        _, clients, buckets = self._seconds[-1]
        amounts = 1, record.status >= 400, record.received_bytes, record.sent_bytes
        _add(clients, (_name_client(record), record.remote), amounts)
        if record.bucket is not None:
            _add(buckets, (record.bucket, ""), amounts)

    def count(self, query: CountActivity) -> ProcessActivity:
        """Answers a poll, and counts requests during the next WATCH_MS."""
        if not self.is_wanted(query.now_ms):
            self._watched_since = query.now_ms
            self._seconds.clear()
        self._watched_until = query.now_ms + WATCH_MS
        first_second = query.now_ms // 1000 - _WINDOW_SECONDS
        counted_since_ms = max(self._watched_since, first_second * 1000)
        seconds = max(1, (query.now_ms - counted_since_ms) / 1000)
        clients: _Totals = {}
        buckets: _Totals = {}
        for counted in self._seconds:
            if counted.second >= first_second:
                _add_as_rates(clients, counted.clients, seconds)
                _add_as_rates(buckets, counted.buckets, seconds)
        return ProcessActivity(_list_shares(clients), _list_shares(buckets))


def merge_shares(answers: Iterable[Iterable[ActiveShare]]) -> list[ActiveShare]:
    """Adds up the rates of several processes or nodes, and returns them with the busiest first."""
    totals: _Totals = {}
    for shares in answers:
        for share in shares:
            name, remote, *rates = msgspec.structs.astuple(share)
            _add(totals, (name, remote), rates)
    return _list_shares(totals)


def _name_client(record: RequestRecord) -> str:
    if record.user:
        return record.user
    if record.claimed_key:
        return f"refused key {record.claimed_key}"
    return f"root of {record.account}" if record.account else "anonymous"


def _add_as_rates(rates: _Totals, totals: _Totals, seconds: float) -> None:
    for name, amounts in totals.items():
        _add(rates, name, [amount / seconds for amount in amounts])


def _add(totals: _Totals, name: tuple[str, str], amounts: Iterable[float]) -> None:
    if name not in totals and len(totals) >= _MAX_NAMES:
        name = _OTHERS
    total = totals.setdefault(name, [0, 0, 0, 0])
    for index, amount in enumerate(amounts):
        total[index] += amount


def _list_shares(totals: _Totals) -> list[ActiveShare]:
    shares = [
        ActiveShare(
            name=name,
            remote=remote,
            requests_per_second=requests,
            errors_per_second=errors,
            received_bytes_per_second=received,
            sent_bytes_per_second=sent,
        )
        for (name, remote), (requests, errors, received, sent) in totals.items()
    ]
    return sorted(shares, key=lambda share: share.requests_per_second, reverse=True)
