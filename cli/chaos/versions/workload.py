"""The versioning workload, which both `storectl chaos` and the simulator run.

All clients work on one key at a time. They add versions until the older ones have moved to spill registers, and then
delete versions, mostly page by page, until these have moved back. Meanwhile they change and read attributes.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import count
from random import Random
from typing import Any, Literal, get_args

from cli.chaos.records import Wrong
from cli.chaos.versions.checker import find_violation
from cli.chaos.versions.client import KeyClient, KeyHistory, Rival, Send
from cli.chaos.versions.documents import ACLS
from cli.chaos.versions.model import Attribute, KeyOperation, Outcome, Put, Update

_WHILE_GROWING = {
    "put": 26,
    "marker": 4,
    "upload": 6,
    "copy": 6,
    "remove": 3,
    "update": 24,
    "read": 16,
    "list": 8,
}
_WHILE_SHRINKING = {
    "put": 4,
    "marker": 1,
    "upload": 1,
    "copy": 2,
    "remove": 14,
    "batch": 14,
    "update": 24,
    "read": 16,
    "list": 6,
}
_ATTRIBUTES: tuple[Attribute, ...] = get_args(Attribute)
_METHODS: tuple[Literal["GET", "HEAD"], ...] = ("GET", "HEAD")
_RIVALS: tuple[Rival | None, ...] = (None, "complete", "abort")
_SIZE_BASES = (0, 0, 5_000)  # inline objects, and objects with shards
_YEAR_2200 = 7_258_118_400  # no wrong clock reaches the end of a retention
_PAGE_SIZES = (7, 7, 25)  # a long page spans several registers
# These limits bound the time of the checker for one key.
_MAX_OPERATIONS = 1000
_MAX_UNKNOWN_WRITES = 12


class Workload:
    """The keys of a run, and the choices of its clients. Keys grow to between `depth` / 2 and `depth` versions."""

    def __init__(self, rng: Random, depth: int) -> None:
        self._rng = rng
        self._depth = depth
        self.keys: list[KeyHistory] = []
        self._numbers: Iterator[int] = count(1)
        self._goal = depth  # the number of versions at which the current phase ends
        self._is_growing = True

    async def step(self, send: Send) -> None:
        """Performs one random action of one or a few requests. Any number of tasks may call this concurrently."""
        key = self._current_key()
        rng = self._rng
        client = KeyClient(key, send)
        weights = self._weights(len(key.known))
        kind = rng.choices(list(weights), list(weights.values()))[0]
        version_id, content = rng.choice(list(key.known.items())) if key.known else (None, None)
        match kind:
            case "marker":
                await client.insert_marker()
            case "upload" if isinstance(content, int) and rng.random() < 0.3:
                await client.upload(content, version_id, rng.choice(_RIVALS))
            case "upload":
                await client.upload(self._new_size(), None, rng.choice(_RIVALS))
            case "copy" if version_id is not None and isinstance(content, int):
                await client.copy(version_id, content)
            case "remove" if version_id is not None:
                await self._remove(client, version_id)
            case "batch":
                await self._remove_page(client, version_id if rng.random() < 0.3 else None)
            case "update" if version_id is not None:
                await self._update(client, version_id)
            case "read":
                await self._read(client, version_id if rng.random() < 0.7 else None)
            case "list":
                await client.list()
            case _:
                await self._put(client, next(reversed(key.known), None))

    def _current_key(self) -> KeyHistory:
        operations = self.keys[-1].operations if self.keys else []
        unknown = sum(map(_is_unknown_write, operations))
        if not self.keys or len(operations) >= _MAX_OPERATIONS or unknown >= _MAX_UNKNOWN_WRITES:
            self.keys.append(KeyHistory(f"key-{len(self.keys):06}"))
            self._numbers = count(1)
        return self.keys[-1]

    def _weights(self, versions: int) -> Mapping[str, int]:
        """Returns the weights of the actions, and begins the next phase if this one has reached its goal."""
        half = self._depth // 2
        if self._is_growing and versions >= self._goal:
            self._is_growing = False
            self._goal = self._rng.randint(1, half // 2)
        elif not self._is_growing and versions <= self._goal:
            self._is_growing = True
            self._goal = self._rng.randint(half, self._depth)
        return _WHILE_GROWING if self._is_growing else _WHILE_SHRINKING

    def _new_size(self) -> int:
        return self._rng.choice(_SIZE_BASES) + next(self._numbers)

    async def _put(self, client: KeyClient, previous: str | None) -> None:
        await client.put(self._new_size())
        if self._rng.random() < 0.5:  # the previous version must no longer receive tags
            await client.get_attribute(previous, "tags")

    async def _remove(self, client: KeyClient, version_id: str) -> None:
        if await client.remove(version_id, bypass=self._rng.random() < 0.7) is Outcome.REFUSED:
            await client.update(version_id, "hold", value=False)
        elif self._rng.random() < 0.5:
            await client.get(version_id, "HEAD")

    async def _remove_page(self, client: KeyClient, after: str | None) -> None:
        """Deletes a page of the listing, as tools do when they empty a bucket."""
        page = await client.list(self._rng.choice(_PAGE_SIZES), after)
        if page.entries:
            ids = [version_id for version_id, _ in page.entries]
            await client.remove_batch(ids, bypass=self._rng.random() < 0.8)

    async def _update(self, client: KeyClient, version_id: str) -> None:
        rng = self._rng
        attribute = rng.choice(_ATTRIBUTES)
        values: Mapping[Attribute, Any] = {
            "tags": str(next(self._numbers)),
            "acl": rng.choice(ACLS),
            "retention": _YEAR_2200 + rng.randrange(1_000_000),
            "hold": rng.random() < 0.5,
        }
        # Only tags are unique: they show which version was the current one, also if the response is lost.
        target = None if attribute == "tags" and rng.random() < 0.5 else version_id
        bypass = attribute == "retention" and rng.random() < 0.5
        await client.update(target, attribute, values[attribute], bypass=bypass)
        if rng.random() < 0.5:
            await client.get_attribute(target, attribute)

    async def _read(self, client: KeyClient, version_id: str | None) -> None:
        if self._rng.random() < 0.5:
            await client.get(version_id, self._rng.choice(_METHODS))
        else:
            await client.get_attribute(version_id, self._rng.choice(_ATTRIBUTES))

    async def verify(self, send: Send) -> list[Wrong]:
        """Reads all versions and their attributes one last time, and checks the history of each key.

        Call it after the clients have stopped and the store has recovered. `send` may retry, since these requests only
        read.
        """
        wrong = []
        for key in self.keys:
            client = KeyClient(key, send)
            first = len(key.operations)
            for version_id, _ in (await client.list()).entries:
                await client.get(version_id, "GET")
                await client.get_attribute(version_id, "tags")
                await client.get_attribute(version_id, "acl")
            if any(op.outcome is not Outcome.OK for op in key.operations[first:]):
                key.anomalies.append("its versions cannot be listed or read")
            violation = key.anomalies[0] if key.anomalies else find_violation(key.operations)
            if violation is not None:
                wrong.append(Wrong(key.name, violation))
        return wrong

    def count_outcomes(self) -> Counter[Outcome]:
        """Counts the operations on all keys by outcome."""
        return Counter(op.outcome for key in self.keys for op in key.operations)


def _is_unknown_write(operation: KeyOperation) -> bool:
    return isinstance(operation, Put | Update) and operation.outcome is Outcome.UNKNOWN
