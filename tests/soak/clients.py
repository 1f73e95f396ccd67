"""The clients of `storectl chaos`, at a sustainable rate and with a bounded amount of live data."""

import time

from cli.chaos.clients import SIZES, ChaosClient
from cli.chaos.messages import HttpReply
from cli.chaos.sharing import SharingClient
from tests.soak.stores import ENCRYPTED, REPLICATED, TIERED

# After this time, a write without a response is not expected to take effect any more.
_SETTLED_SECONDS = 120
_SHARE_OF_LARGEST = 0.75 / len(SIZES)  # three of four keys exist at any time


class SoakClient(ChaosClient):
    """A client that reads every write back before it replaces it, and deletes the keys that it has abandoned.

    Attributes:
        changes: The key, request id and version id of each acknowledged request that has certainly changed an object.
        failed_bytes: The size of the bodies of all attempts that have failed. Their shards may stay for a day.
    """

    longest_pause = 1.6

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.changes: list[tuple[str, str, str | None]] = []
        self.failed_bytes = 0
        self._unread: set[str] = set()
        self._abandoned: dict[str, float] = {}  # the time of the last write, oldest first

    def read(self, key):
        if was_read := super().read(key):
            self._unread.discard(key)
        return was_read

    def _step(self):
        key, written = next(iter(self._abandoned.items()), ("", time.monotonic()))
        if time.monotonic() - written < _SETTLED_SECONDS:
            super()._step()
        elif self._write("delete", key, None).status == 204:
            del self._abandoned[key]

    def _write(self, kind, key, content, headers=None):
        if key in self._unread and not self.read(key):
            return HttpReply()
        was_certain, previous = self.records.may_write(key), self.records.certain_content(key)
        reply = super()._write(kind, key, content, headers)
        self._unread.add(key)
        is_certain = self.records.may_write(key)
        if was_certain and not is_certain:
            self._abandoned[key] = time.monotonic()
        # Deleting an absent key is no change, and an earlier attempt may have deleted it.
        is_change = content or "x-amz-delete-marker" in reply.headers or (previous and is_certain)
        if reply.status in {200, 204} and is_change:
            ids = reply.headers["x-amz-request-id"], reply.headers.get("x-amz-version-id")
            self.changes.append((key, *ids))
        return reply

    def _request(self, kind, method, path, body=b"", query="", *, headers=None):
        reply, tries = super()._request(kind, method, path, body, query, headers=headers)
        self.failed_bytes += len(body) * (tries - (reply.status == 200))
        return reply, tries


class SoakSharingClient(SoakClient, SharingClient):
    pass


class SteadyClient(SoakClient):
    """A client that keeps the number of its largest objects at the average of a random choice.

    A few dozen such objects make up most of each store. If their number were left to chance, a store's size would
    wander by up to a third, which could hide a leak or look like one.
    """

    def _draw_content(self):
        *smaller, largest = SIZES
        contents = filter(None, map(self.records.certain_content, self.records.keys))
        is_lacking = sum(size == largest for _, size in contents) < self.slots * _SHARE_OF_LARGEST
        return self._writes, largest if is_lacking else self._rng.choice(smaller)


class EncryptingClient(SteadyClient):
    bucket = ENCRYPTED


class TieringClient(SteadyClient):
    bucket, longest_pause = TIERED, 3.0  # most objects live long enough to move


class ReplicatingClient(SteadyClient):
    bucket, slots, longest_pause = REPLICATED, 30, 3.0


CLIENTS = (
    SteadyClient,
    SteadyClient,
    SoakSharingClient,
    SoakSharingClient,
    EncryptingClient,
    TieringClient,
    ReplicatingClient,
)
