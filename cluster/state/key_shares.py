"""Keeps the sealing key on the drives of a node, in shares: a lost state folder then heals by itself.

Each drive has one share. Fewer than `least` of them tell nothing about the key (Shamir, "How to share a secret", 1979),
so a drive that is stolen or thrown away does not give it away.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import combinations, islice
from pathlib import Path
from random import Random
from typing import TypeVar

import msgspec
import trio

from cluster.state.secrets import write_private

KEY_SHARE_FILE = "key-share"
_TRIES = 64  # combinations of shares, of which some may be damaged
_DRIVE_SECONDS = 5.0  # for a drive's folder to answer: a hung disk holds up no start
_T = TypeVar("_T")

# -- the field with 256 elements, x^8 + x^4 + x^3 + x + 1, by logarithms to the base 3


def _powers() -> tuple[list[int], list[int]]:
    power, logs = [1] * 510, [0] * 256
    for exponent in range(1, 510):
        value = power[exponent - 1]
        value ^= value << 1
        power[exponent] = value ^ 0x11B if value & 0x100 else value
    for exponent in range(255):
        logs[power[exponent]] = exponent
    return power, logs


_POWER, _LOG = _powers()


def _times(a: int, b: int) -> int:
    return _POWER[_LOG[a] + _LOG[b]] if a and b else 0


def _over(a: int, b: int) -> int:
    return _POWER[_LOG[a] + 255 - _LOG[b]] if a else 0


def split_secret(secret: bytes, least: int, count: int, rng: Random) -> dict[int, bytes]:
    """Makes shares of a secret, by their numbers from 1 on. Any `least` of them give it back."""
    assert 1 <= least <= count < 256
    rows = [
        secret,
        *(rng.randbytes(len(secret)) for _ in range(least - 1)),
    ]  # one polynomial for each byte
    shares = {}
    for x in range(1, count + 1):
        share = bytearray(len(secret))
        for row in reversed(rows):  # Horner's rule
            share = bytearray(_times(byte, x) ^ more for byte, more in zip(share, row, strict=True))
        shares[x] = bytes(share)
    return shares


def join_shares(shares: Mapping[int, bytes]) -> bytes:
    """Finds the secret: the polynomials at 0, by Lagrange's formula. Too few or wrong shares give other bytes."""
    secret = bytearray(len(next(iter(shares.values()))))
    for x, share in shares.items():
        factor = 1
        for other in shares:
            if other != x:
                factor = _times(factor, _over(other, other ^ x))
        secret = bytearray(
            byte ^ _times(more, factor) for byte, more in zip(secret, share, strict=True)
        )
    return bytes(secret)


# -- on the drives


class _Share(msgspec.Struct, frozen=True, kw_only=True):
    """A share as its file has it. `family`: only shares that were made together belong together."""

    family: str
    least: int
    number: int
    share: bytes


def _read(folder: Path) -> _Share | None:
    with suppress(OSError, ValueError, KeyError, TypeError):
        fields = json.loads((folder / KEY_SHARE_FILE).read_text())
        found = _Share(
            family=str(fields["family"]), least=int(fields["least"]), number=int(fields["number"]),
            share=bytes.fromhex(fields["share"]),
        )  # fmt: skip
        if 2 <= found.least < 256 and 1 <= found.number < 256 and len(found.share) == 32:
            return found
    return None


def _write(folder: Path, share: _Share) -> None:
    fields = msgspec.structs.asdict(share) | {"share": share.share.hex()}
    if (folder / "format.json").exists():  # an unmounted folder gets nothing
        write_private(folder / KEY_SHARE_FILE, json.dumps(fields).encode() + b"\n")


class KeyShares(msgspec.Struct, frozen=True):
    """The shares on the node's own drives. `least`: as many as it takes to read the objects, and two at least."""

    find_folders: Callable[
        [], Sequence[Path]
    ]  # of the drives that are open: others may be another cluster's
    least: int
    rng: Random

    async def candidates(self) -> list[bytes]:
        """Finds what may be the key. The caller has to try."""
        families: dict[tuple[str, int], dict[int, bytes]] = {}
        for share in await on_all_drives(self.find_folders(), _read):
            if share is not None:
                families.setdefault((share.family, share.least), {})[share.number] = share.share
        return [
            join_shares(dict(some))
            for (_, least), shares in families.items()
            for some in islice(combinations(sorted(shares.items()), least), _TRIES)
        ]

    async def keep(self, key: bytes) -> None:
        """Writes new shares, unless the drives have a whole set of this key. One drive alone gets none."""
        least, folders = max(2, self.least), self.find_folders()
        if len(folders) < least:
            return
        found = await on_all_drives(folders, _read)
        whole = (
            None not in found and len({(s.family, s.least) for s in found if s is not None}) == 1
        )
        if whole and key in await self.candidates():
            return
        family = self.rng.randbytes(8).hex()
        shares = split_secret(key, least, len(folders), self.rng)
        made = {
            folder: _Share(family=family, least=least, number=number, share=share)
            for folder, (number, share) in zip(folders, shares.items(), strict=True)
        }
        await on_all_drives(folders, lambda folder: _write(folder, made[folder]))


async def on_all_drives(folders: Sequence[Path], work: Callable[[Path], _T]) -> list[_T | None]:
    """Works on all folders at once. None: it failed, or took too long."""
    results: list[_T | None] = [None] * len(folders)

    async def run(number: int, folder: Path) -> None:
        with suppress(OSError), trio.move_on_after(_DRIVE_SECONDS):
            results[number] = await trio.to_thread.run_sync(
                partial(work, folder), abandon_on_cancel=True
            )

    async with trio.open_nursery() as nursery:
        for number, folder in enumerate(folders):
            nursery.start_soon(run, number, folder)
    return results
