"""Stores secret shares of the master key on a node's drives, so that the key survives the loss of the state directory.

Each drive has one share. Fewer shares than the threshold reveal nothing about the key (Shamir, "How to Share a Secret",
1979), so a stolen or discarded drive does not expose it. PyCryptodome splits secrets of 16 bytes, so each half of the
key is split separately.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import TypeVar

import crc32c
import msgspec
import trio
from Crypto.Protocol.SecretSharing import Shamir
from msgspec.structs import replace

from cluster.state.durable_files import sync_directory, write_private

KEY_SHARE_FILE = "key-share"
_DRIVE_SECONDS = 5.0  # timeout per drive, so that a hung disk does not block the start
_HALVES = (slice(0, 16), slice(16, 32))
_T = TypeVar("_T")


class _Share(msgspec.Struct, frozen=True, kw_only=True):
    """A stored share. Only shares of the same `family` come from the same split, and can be combined."""

    family: str
    threshold: int
    number: int  # from 1
    share: bytes
    checksum: int = 0  # CRC32C of the JSON with 0 in this field

    def with_checksum(self) -> "_Share":
        """Returns the share with its checksum computed from the other fields."""
        checksum = crc32c.crc32c(msgspec.json.encode(replace(self, checksum=0)))
        return replace(self, checksum=checksum)


def _split(key: bytes, threshold: int, count: int, family: str) -> list[_Share]:
    first, second = (Shamir.split(threshold, count, key[half], ssss=False) for half in _HALVES)
    return [
        _Share(family=family, threshold=threshold, number=number, share=one + other).with_checksum()
        for (number, one), (_, other) in zip(first, second, strict=True)
    ]


def _combine(found: Sequence[_Share | None]) -> list[bytes]:
    """Returns the key of each family that has enough shares."""
    families: dict[tuple[str, int], dict[int, bytes]] = {}
    for one in found:
        if one is not None:
            families.setdefault((one.family, one.threshold), {})[one.number] = one.share
    keys = []
    for (_, threshold), shares in families.items():
        if len(shares) >= threshold:
            needed = list(shares.items())[:threshold]
            halves = ([(number, share[half]) for number, share in needed] for half in _HALVES)
            keys.append(b"".join(Shamir.combine(half, ssss=False) for half in halves))
    return keys


def _read(directory: Path) -> _Share | None:
    """Returns the share of a drive, or None if it is corrupt. Raises OSError."""
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        found = msgspec.json.decode((directory / KEY_SHARE_FILE).read_bytes(), type=_Share)
        if found == found.with_checksum():
            return found
    return None


def _write(directory: Path, share: _Share) -> None:
    if (directory / "format.json").exists():  # never write into an empty mount point
        write_private(directory / KEY_SHARE_FILE, msgspec.json.encode(share) + b"\n")


def _remove(directory: Path) -> None:
    (directory / KEY_SHARE_FILE).unlink()
    sync_directory(directory)


class KeyShares(msgspec.Struct, frozen=True):
    """The shares of the master key on this node's drives.

    `find_directories` must return only open drives, because others may belong to another cluster. `threshold` is the
    number of drives that are needed to read the objects.
    """

    find_directories: Callable[[], Sequence[Path]]
    threshold: int
    rng: Random

    async def candidates(self) -> list[bytes]:
        """Returns the keys that have enough intact shares. The caller must determine which one is current."""
        found = await on_all_drives(self.find_directories(), _read)
        return await trio.to_thread.run_sync(_combine, found)

    async def keep(self, key: bytes) -> None:
        """Writes new shares of a 32-byte key, unless every drive already has a valid one.

        The threshold is at least two. Nothing is written if there are fewer drives than that threshold.
        """
        threshold, directories = max(2, self.threshold), self.find_directories()
        if len(directories) < threshold:
            return
        found = await on_all_drives(directories, _read)
        is_one_family = None not in found and len({one.family for one in found if one}) == 1
        if is_one_family and key in await trio.to_thread.run_sync(_combine, found):
            return
        family = self.rng.randbytes(8).hex()
        shares = await trio.to_thread.run_sync(_split, key, threshold, len(directories), family)
        by_drive = dict(zip(directories, shares, strict=True))
        await on_all_drives(directories, lambda directory: _write(directory, by_drive[directory]))

    async def remove(self) -> None:
        """Removes the shares from all open drives."""
        await on_all_drives(self.find_directories(), _remove)


async def on_all_drives(directories: Sequence[Path], work: Callable[[Path], _T]) -> list[_T | None]:
    """Calls `work` for all directories in parallel threads. A call that times out or raises OSError yields None."""
    results: list[_T | None] = [None] * len(directories)

    async def run(number: int, directory: Path) -> None:
        with suppress(OSError), trio.move_on_after(_DRIVE_SECONDS):
            results[number] = await trio.to_thread.run_sync(
                partial(work, directory), abandon_on_cancel=True
            )

    async with trio.open_nursery() as nursery:
        for number, directory in enumerate(directories):
            nursery.start_soon(run, number, directory)
    return results
