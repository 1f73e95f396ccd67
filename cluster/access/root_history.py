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
from cluster.state.directory import LAST_ROOT_FILE, StateDirectory
from cluster.state.mirror import read_mirrored, write_mirrored
from cluster.state.secrets import KeyPair

_KEPT = 1024  # former pairs
_AGREED = b""  # an entry among them; see note_agreement
_HASHES = msgspec.msgpack.Decoder(tuple[bytes, ...])


@attrs.frozen
class RootHistory:
    """The cluster's former root key pairs, and the last valid one that this node was given.

    The coroutines raise the errors of Document.
    """

    _state: StateDirectory
    _registers: RegisterClient
    _runtime: Runtime

    async def is_change(self, given: KeyPair, current: KeyPair, master_key: bytes) -> bool:
        """Returns whether the operator has set `given` to replace `current`. If that is unknown, it returns False."""
        last = await self._runtime.offload(self._read_last)
        if last == _authenticate(current, master_key):
            return True  # also the way back to a former pair
        if last == _authenticate(given, master_key) or not self._is_kept:
            return False
        former = await self._former.read()
        return _AGREED in former and await self._hash(given) not in former

    async def note_agreement(self) -> None:
        """Records that a node's configuration does not contradict the cluster.

        Until then, it may hold a pair that was revoked before the history began.
        """
        if self._is_kept:
            await self._former.update(
                lambda former: former if _AGREED in former else (*former, _AGREED)
            )

    async def note_given(self, pair: KeyPair, master_key: bytes) -> None:
        """Records that this node was given the cluster's pair. A full or failing disk does not prevent a start."""
        code, offload = _authenticate(pair, master_key), self._runtime.offload
        if await offload(self._read_last) != code:
            with suppress(OSError):
                await offload(partial(write_mirrored, self._state.path / LAST_ROOT_FILE, code))

    async def note_former(self, pair: KeyPair) -> None:
        """Records a pair that is about to be replaced."""
        if self._is_kept:
            hashed = await self._hash(pair)
            await self._former.update(lambda former: (*former, hashed)[-_KEPT:])

    @property
    def _is_kept(self) -> bool:
        return self._registers.layout().feature_level >= FOURTH_LEVEL

    @property
    def _former(self) -> Document[tuple[bytes, ...]]:
        return Document(self._registers, b"former-roots", _HASHES, ())

    async def _hash(self, pair: KeyPair) -> bytes:
        """Uses scrypt (RFC 7914) and no key, because the hash must outlast rotations of the master key."""
        salt = self._registers.layout().origin
        return await self._runtime.offload(
            partial(hashlib.scrypt, _encode(pair), salt=salt, n=1 << 14, r=8, p=5, dklen=16)
        )

    def _read_last(self) -> bytes:
        with suppress(OSError):
            return read_mirrored(self._state.path / LAST_ROOT_FILE)
        return b""


def _authenticate(pair: KeyPair, master_key: bytes) -> bytes:
    return hmac.digest(master_key, _encode(pair), "sha256").hex().encode()


def _encode(pair: KeyPair) -> bytes:
    return f"root {pair.access_key} {pair.secret_key}".encode()
