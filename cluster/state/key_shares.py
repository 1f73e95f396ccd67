"""Stores secret shares of the master key on a node's drives, so that the key survives the loss of the state directory.

Each drive has one share. Fewer shares than the threshold reveal nothing about the key (Shamir, "How to Share a Secret",
1979), so a stolen or discarded drive does not expose it. PyCryptodome splits secrets of 16 bytes, so each half of the
key is split separately.

New shares are first written beside the old ones, and replace them only when enough are durable. The drives can
therefore restore the key after a crash at any point.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import compress
from pathlib import Path
from random import Random

import crc32c
import msgspec
import trio
from Crypto.Protocol.SecretSharing import Shamir
from msgspec.structs import replace

from cluster.base.presence import exists, list_matching
from cluster.state.durable_files import sync_directory, write_private

KEY_SHARE_FILE = "key-share"
_NEXT_SHARE_FILE = "key-share.next"
_DRIVE_SECONDS = 5.0  # timeout per drive, so that a hung disk does not block the start
_HALVES = (slice(0, 16), slice(16, 32))


class _Share(msgspec.Struct, frozen=True, kw_only=True):
    """A stored share. Only shares of the same `family` come from the same split, and can be combined."""

    family: str
    threshold: int
    number: int  # from 1
    share: bytes
    checksum: int = 0  # CRC32C of the JSON with 0 in this field

    def with_checksum(self) -> _Share:
        """Returns the share with its checksum computed from the other fields."""
        checksum = crc32c.crc32c(msgspec.json.encode(replace(self, checksum=0)))
        return replace(self, checksum=checksum)


def choose_threshold(data_shards: int) -> int:
    """Returns how many shares restore the key: as many as drives are needed to read an object, and at least two."""
    return max(2, data_shards)


def _split(key: bytes, threshold: int, count: int, family: str) -> list[_Share]:
    """Splits a key into `count` shares, of which any `threshold` restore it. `family` names this split."""
    heads, tails = (Shamir.split(threshold, count, key[half], ssss=False) for half in _HALVES)
    return [
        _Share(family=family, threshold=threshold, number=number, share=head + tail).with_checksum()
        for (number, head), (_, tail) in zip(heads, tails, strict=True)
    ]


def _combine(stored_shares: Sequence[_Share | None]) -> list[bytes]:
    """Returns the key of each family that has enough shares."""
    families: dict[tuple[str, int], dict[int, bytes]] = {}
    for stored in stored_shares:
        if stored is not None:
            by_number = families.setdefault((stored.family, stored.threshold), {})
            by_number[stored.number] = stored.share
    keys = []
    for (_, threshold), shares in families.items():
        if len(shares) >= threshold:
            needed = list(shares.items())[:threshold]
            halves = ([(number, share[half]) for number, share in needed] for half in _HALVES)
            keys.append(b"".join(Shamir.combine(half, ssss=False) for half in halves))
    return keys


def _read(directory: Path, name: str = KEY_SHARE_FILE) -> _Share | None:
    """Returns the share of a drive, or None if it is corrupt. Raises OSError."""
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        share = msgspec.json.decode((directory / name).read_bytes(), type=_Share)
        if share == share.with_checksum():
            return share
    return None


def _stage(directory: Path, share: _Share) -> bool:
    """Writes a new share beside the drive's current one. Returns False if the drive is not mounted."""
    is_mounted = exists(directory / "format.json")  # never write into an empty mount point
    if is_mounted:
        write_private(directory / _NEXT_SHARE_FILE, msgspec.json.encode(share) + b"\n")
    return is_mounted


def _commit(directory: Path) -> bool:
    """Makes the staged share the current one. It returns True, which `on_all_drives` tells from a failure."""
    (directory / _NEXT_SHARE_FILE).replace(directory / KEY_SHARE_FILE)
    sync_directory(directory)
    return True


def _remove(directory: Path) -> bool:
    """Removes all shares from a drive. It returns True, which `on_all_drives` tells from a failure."""
    for path in list_matching(directory, f"{KEY_SHARE_FILE}*"):  # also interrupted writes
        path.unlink()
        sync_directory(directory)
    return True


async def _read_all(directories: Sequence[Path]) -> tuple[list[_Share | None], list[_Share | None]]:
    """Returns the current share and the staged share of each drive."""
    current = await on_all_drives(directories, _read)
    return current, await on_all_drives(directories, partial(_read, name=_NEXT_SHARE_FILE))


async def combine_shares(directories: Sequence[Path]) -> list[bytes]:
    """Returns the keys that have enough intact shares. The caller must determine which one is current."""
    current, staged = await _read_all(directories)
    return await trio.to_thread.run_sync(_combine, current + staged)


async def remove_shares(directories: Sequence[Path]) -> bool:
    """Removes the shares from these drives. Returns False if a drive has failed to."""
    return all(await on_all_drives(directories, _remove))


class KeyShares(msgspec.Struct, frozen=True):
    """The shares of the master key on this node's drives.

    Attributes:
        find_directories: Returns only open drives, because others may belong to another cluster.
        count_drives: Returns the number of the node's directories, including the drives that are out of service.
        count_data_shards: Returns the k of the store's present code.
    """

    find_directories: Callable[[], Sequence[Path]]
    count_drives: Callable[[], int]
    count_data_shards: Callable[[], int]
    rng: Random

    async def candidates(self) -> list[bytes]:
        """Returns the keys that the shares on the open drives restore. The caller determines which one is current."""
        return await combine_shares(self.find_directories())

    async def keep(self, key: bytes) -> bool:
        """Writes new shares of a 32-byte key, unless every open drive has a valid one with the present threshold.

        A node that has fewer drives than the threshold keeps no shares. If it has enough, but too few are open,
        nothing changes. Returns False if a drive could not be written, so that the call should be repeated later.
        """
        threshold = choose_threshold(self.count_data_shards())
        directories = self.find_directories()
        if self.count_drives() < threshold:
            return await remove_shares(directories)
        if len(directories) < threshold:
            return True
        current, staged = await _read_all(directories)
        splits = {(share.family, share.threshold) for share in current if share}
        thresholds = [needed for _, needed in splits]
        is_one_fitting_split = all(current) and thresholds == [threshold]
        if any(staged):
            # If some drives have committed a split, its staged shares on the others may be needed. They are committed
            # first, because the renewal overwrites them.
            pairs = zip(directories, staged, strict=True)
            uncommitted = [
                path for path, share in pairs if share and (share.family, share.threshold) in splits
            ]
            await on_all_drives(uncommitted, _commit)
        elif is_one_fitting_split and key in await trio.to_thread.run_sync(_combine, current):
            return True
        return await self._renew(key, threshold, directories)

    async def _renew(self, key: bytes, threshold: int, directories: Sequence[Path]) -> bool:
        """Splits the key anew, stages the shares, and commits them if enough are staged.

        Returns whether every drive has its new share.
        """
        family = self.rng.randbytes(8).hex()
        shares = await trio.to_thread.run_sync(_split, key, threshold, len(directories), family)
        by_drive = dict(zip(directories, shares, strict=True))
        results = await on_all_drives(directories, lambda path: _stage(path, by_drive[path]))
        staged = list(compress(directories, results))
        if len(staged) < threshold:
            return False
        committed = await on_all_drives(staged, _commit)
        await remove_shares([path for path in directories if path not in staged])
        return all(results) and all(committed)

    async def remove(self) -> bool:
        """Removes the shares from all open drives. See `remove_shares`."""
        return await remove_shares(self.find_directories())


async def on_all_drives[T](
    directories: Sequence[Path], work: Callable[[Path], T]
) -> list[T | None]:
    """Calls `work` for all directories in parallel threads. A call that times out or raises OSError yields None."""
    results: list[T | None] = [None] * len(directories)

    async def run(number: int, directory: Path) -> None:
        with suppress(OSError), trio.move_on_after(_DRIVE_SECONDS):
            results[number] = await trio.to_thread.run_sync(
                partial(work, directory), abandon_on_cancel=True
            )

    async with trio.open_nursery() as nursery:
        for number, directory in enumerate(directories):
            nursery.start_soon(run, number, directory)
    return results
