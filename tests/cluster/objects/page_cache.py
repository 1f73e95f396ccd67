"""A store whose reads from the page cache are counted."""

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import attrs
import pytest

from cluster.engine.local.shards.page_cache import CachedFileOps
from tests.support.objects.faulty_drive import FaultyDrive
from tests.support.objects.local_store import PATIENT, open_store

MI = 1 << 20


class CountingDrive(FaultyDrive):
    """Counts the reads that are not of the page cache."""

    reads = 0

    async def reading(self) -> None:
        self.reads += 1
        await super().reading()


@attrs.frozen
class Cached:
    local: object
    drives: list[CountingDrive]
    bucket: object

    def count(self) -> int:
        return sum(drive.reads for drive in self.drives)


@contextlib.asynccontextmanager
async def open_cached(root: Path, **settings: float) -> AsyncIterator[Cached]:
    drives: list[CountingDrive] = []

    def wrap(_, drive):
        drives.append(CountingDrive(drive))
        return drives[-1]

    async with open_store(root, settings=attrs.evolve(PATIENT, **settings), wrap=wrap) as local:
        yield Cached(local, drives, await local.store.create_bucket("bucket", "me", b""))


def forget_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> int:
        raise BlockingIOError(11, "not in the page cache")

    monkeypatch.setattr(CachedFileOps, "read", refuse)
