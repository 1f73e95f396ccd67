"""Tells a changed root key pair in a node's configuration from an outdated one (ADR 113).

Both differ from the cluster's pair. But a node that restarts with an outdated pair must not undo a change through
another node, or `storectl key rotate --root`.
"""

import hashlib
import hmac
from contextlib import suppress
from functools import partial

import attrs
import msgspec

from cluster.base.runtime import Runtime
from cluster.layout.levels import FOURTH_LEVEL
from cluster.metadata.document import Document
from cluster.metadata.register_client import RegisterClient
from cluster.state.directory import LAST_ROOT_FILE, PAST_ROOTS_FILE, StateDirectory
from cluster.state.mirror import read_mirrored, write_mirrored
from cluster.state.secrets import KeyPair

_KEPT = 1024  # former pairs
_GAP = bytes(16)  # in the place of the hashes of unknown pairs
_NOT_GIVEN = b"none"  # in the place of the pair that a node was given
_HASHES = msgspec.msgpack.Decoder(tuple[bytes, ...])


@attrs.frozen
class RootHistory:
    """The cluster's former root key pairs, and the last valid one that this node was given.

    The former pairs are kept in a register. If the store was formed before feature level 4, the state directory may
    hold more of them, which were replaced before the store was upgraded.

    The coroutines raise the errors of Document, and OSError.
    """

    _state: StateDirectory
    _registers: RegisterClient
    _runtime: Runtime

    async def is_new(self, pair: KeyPair, current: KeyPair) -> bool:
        """Returns whether the history is complete, and shows that the cluster has never had `pair`."""
        former = await self._read_former()
        is_incomplete = _GAP in former or len(former) >= _KEPT or self._may_hide_rotations(current)
        if is_incomplete:
            return False
        return await self._hash(pair) not in former

    async def is_former(self, pair: KeyPair) -> bool:
        """Returns whether the history has this pair. It may lack pairs, so a pair can be neither new nor former."""
        return await self._hash(pair) in await self._read_former()

    async def note_former(self, pair: KeyPair | None) -> None:
        """Records a pair that is about to be replaced. None stands for one that cannot be decrypted."""
        hashes = await self._runtime.offload(self._read_local)
        if pair is not None:
            hashes.append(await self._hash(pair))
        if pair is None or self._may_hide_rotations(pair):
            hashes.append(_GAP)

        def extend(former: tuple[bytes, ...]) -> tuple[bytes, ...]:
            added = [digest for digest in hashes if digest not in former]
            return (*former, *added)[-_KEPT:]

        await self._former.update(extend)

    async def has_configuration_changed(self, given: KeyPair, master_key: bytes) -> bool:
        """Returns whether this node has run with another configuration, which agreed with the cluster at that time."""
        last = await self._runtime.offload(self._read_last)
        return last not in {b"", _authenticate(given, master_key)}

    async def note_given(self, pair: KeyPair | None, master_key: bytes) -> None:
        """Records that this node was given the cluster's pair, or none. A failing disk does not prevent a start."""
        code = _NOT_GIVEN if pair is None else _authenticate(pair, master_key)
        offload = self._runtime.offload
        if await offload(self._read_last) != code:
            with suppress(OSError):
                await offload(partial(write_mirrored, self._state.path / LAST_ROOT_FILE, code))

    async def _read_former(self) -> list[bytes]:
        """Returns the hashes of all known former pairs, with _GAP among them if some are unknown."""
        local = await self._runtime.offload(self._read_local)
        shared = await self._former.read()
        return [*local, *shared]

    def _read_local(self) -> list[bytes]:
        """Returns the hashes of former pairs in the state directory. An unreadable file counts as a gap. It blocks."""
        try:
            lines = read_mirrored(self._state.path / PAST_ROOTS_FILE).decode().split()
            return [bytes.fromhex(line) for line in lines]
        except FileNotFoundError:
            return []
        except OSError, ValueError:
            return [_GAP]

    def _may_hide_rotations(self, pair: KeyPair) -> bool:
        """Returns whether `pair` may be the result of rotations by a version that kept no history."""
        return self._registers.layout().formed_level < FOURTH_LEVEL and pair.looks_drawn

    @property
    def _former(self) -> Document[tuple[bytes, ...]]:
        return Document(self._registers, b"former-roots", _HASHES, ())

    async def _hash(self, pair: KeyPair) -> bytes:
        """Returns the hash by which the history knows a pair.

        It uses scrypt (RFC 7914) and no key, because the hash must outlast rotations of the master key.
        """
        salt = self._registers.layout().origin
        return await self._runtime.offload(
            partial(hashlib.scrypt, _encode(pair), salt=salt, n=1 << 14, r=8, p=5, dklen=16)
        )

    def _read_last(self) -> bytes:
        """Returns what `note_given` has last recorded, or b"" if that is unknown. It blocks."""
        with suppress(OSError):
            return read_mirrored(self._state.path / LAST_ROOT_FILE)
        return b""


def _authenticate(pair: KeyPair, master_key: bytes) -> bytes:
    """Returns a MAC that identifies a pair without revealing it."""
    return hmac.digest(master_key, _encode(pair), "sha256").hex().encode()


def _encode(pair: KeyPair) -> bytes:
    return f"root {pair.access_key} {pair.secret_key}".encode()
