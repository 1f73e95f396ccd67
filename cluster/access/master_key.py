"""Finds the cluster's master key, and keeps this node's copies of it in step with a rotation (ADR 68).

The copies are the state directory, the shares on the node's drives, and the escrow register. A key is erased from the
state directory only if the rotation register names it as retired. Any other one may still be needed by somebody.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial

import attrs
import msgspec
import trio
from msgspec.structs import replace

from cluster.access.rotation import Rotation, RotationRecord, rotation_document
from cluster.base.errors import SealedError
from cluster.base.runtime import Runtime
from cluster.metadata.table import Table
from cluster.register.mutations import DeleteVersion, HeadIs
from cluster.state.directory import KEY_BYTES, StateDirectory
from cluster.state.key_shares import KeyShares
from cluster.state.secrets import MasterKeys, Vault, identify_key, seal_key, unseal_key

# The system register that holds the master key for nodes that lack it, encrypted with the members' shared secret. The
# first rotation removes it for good, because a former member knows that secret.
ESCROW_DOCUMENT = b"master-key"

AskPeers = Callable[[], Awaitable[Sequence[bytes]]]  # returns the master keys of other members


class MasterKeyMade(msgspec.Struct, frozen=True):
    """The event that a new master key was written to the state directory."""

    path: str
    advice: str


class MasterKeyRecovered(msgspec.Struct, frozen=True):
    """The event that a missing or wrong master key in the state directory was restored from the drives or a peer."""

    path: str


def master_key_made(directory: StateDirectory) -> MasterKeyMade:
    """Returns the event for a new master key, with advice for the operator."""
    advice = (
        "back this up: storectl cluster backup FILE. If the master key is lost, so are the secrets of all access "
        "keys and all objects encrypted with SSE-S3 or SSE-KMS"
    )
    return MasterKeyMade(path=str(directory.key_path), advice=advice)


async def ask_no_peers() -> Sequence[bytes]:
    """Returns no keys. It is the AskPeers of a node without peers."""
    await trio.lowlevel.checkpoint()
    return ()


@attrs.define(eq=False)
class MasterKeyKeeper:
    """The master key of one node. The coroutines raise UnavailableError without a quorum, and OSError."""

    _directory: StateDirectory
    _table: Table
    _vault: Vault
    _runtime: Runtime
    _shares: KeyShares | None
    _members_secret: Callable[[], bytes | None]  # it may block
    _ask_peers: AskPeers
    _sharing: trio.Lock = attrs.field(factory=trio.Lock, init=False)

    # -- starting

    async def make(self) -> bytes:
        """Returns the key for a new cluster, which is that of an interrupted start if there was one."""
        if self._directory.has_key:
            return await self._runtime.offload(self._directory.read_key)
        key = self._runtime.rng.randbytes(KEY_BYTES)
        await self.keep_new(key)
        return key

    async def keep_new(self, key: bytes) -> None:
        """Writes a key to the state directory that no backup holds yet."""
        await self._runtime.offload(partial(self._directory.write_key, key))
        self._runtime.emit(master_key_made(self._directory))

    async def load(self, record: RotationRecord, root: bytes) -> MasterKeys:
        """Finds the keys that decrypt the stored root key pair, and stores them. Raises SealedError."""
        async with aclosing(self._search(record)) as candidates:
            async for key, is_own in candidates:
                with suppress(SealedError):
                    keys = await self._complete(record, key)
                    keys.unseal(root)
                    await self._store(record, keys)
                    if not is_own:
                        self._runtime.emit(MasterKeyRecovered(str(self._directory.key_path)))
                    return keys
        state, problem = (
            self._directory.path,
            "this secret was encrypted with a different master key",
        )
        try:
            await self._runtime.offload(self._directory.read_key)
        except SealedError as error:
            problem = str(error)
        raise SealedError(
            f"{problem}. Without the cluster's master key, access keys cannot be verified and encrypted objects "
            "cannot be read. Is there another state directory? Specify it with --state. Is there a backup? "
            f"storectl cluster restore FILE --state {state}. Otherwise, give up the secrets of all access keys "
            f"and all objects encrypted with SSE-S3 or SSE-KMS: storectl cluster replace-key --state {state}"
        )

    async def renew_shares(self) -> None:
        """Writes new shares of the master key if an open drive lacks one. Does nothing before the key is known."""
        async with self._sharing:
            if self._shares is not None and self._vault.is_open:
                await self._shares.keep(self._vault.key)

    async def announce_replacement(self, record: RotationRecord, key: bytes) -> None:
        """Prepares the cluster for a key that replaces a lost one. A rotation of the lost key ends."""
        if record.rotation is not None:
            await rotation_document(self._table).update(lambda now: replace(now, rotation=None))
        if not record.key_rotated_ms:
            await self._escrow(key)

    # -- rotating

    async def begin(self, rotation: Rotation) -> tuple[Rotation, bytes]:
        """Makes a new key and stores it beside the current one. Returns the rotation to it, and the key."""
        old, new = self._vault.key, self._runtime.rng.randbytes(KEY_BYTES)
        await self._runtime.offload(partial(self._directory.write_next_key, new))
        sealed = seal_key(old, new, self._runtime.rng)
        named = replace(
            rotation, new_key=identify_key(new), old_key=identify_key(old), sealed_old_key=sealed
        )
        return named, new

    async def follow(self, record: RotationRecord) -> None:
        """Does what the step of the rotation asks of a running node. Raises SealedError if it lacks the new key."""
        key = self._vault.key
        if record.active_key:
            key = await self._find(record, record.active_key) or key
        keys = await self._complete(record, key)
        await self._store(record, keys)
        self._vault.hold(keys)
        await self.renew_shares()
        wanted = b"" if record.rotation is None else record.rotation.new_key
        if wanted and wanted not in map(identify_key, keys.all):
            raise SealedError("no node that answers has the new master key")

    async def _complete(self, record: RotationRecord, key: bytes) -> MasterKeys:
        """Returns the keys to hold if `key` is the current one. Raises SealedError if it cannot be."""
        rotation = record.rotation
        if rotation is None or not rotation.new_key:
            return MasterKeys(key)
        if rotation.step == "prepare":
            pending = await self._find(record, rotation.new_key)
            return MasterKeys(key, pending=None if pending == key else pending)
        if identify_key(key) != rotation.new_key:
            raise SealedError("no node that answers has the new master key")
        sealed = rotation.sealed_old_key
        return MasterKeys(key, previous=unseal_key(sealed, key) if sealed else None)

    async def _store(self, record: RotationRecord, keys: MasterKeys) -> None:
        keep = partial(self._directory.keep_keys, keys.current, keys.pending, record.retired_keys)
        await self._runtime.offload(keep)

    # -- searching

    async def _find(self, record: RotationRecord, wanted: bytes) -> bytes | None:
        for key in self._vault.keys.all if self._vault.is_open else ():
            if identify_key(key) == wanted:
                return key
        async with aclosing(self._search(record)) as candidates:
            async for key, _ in candidates:
                if identify_key(key) == wanted:
                    return key
        return None

    async def _search(self, record: RotationRecord) -> AsyncGenerator[tuple[bytes, bool], None]:
        """Yields all keys within reach, the nearest first, and whether each is from the state directory."""
        for key in await self._runtime.offload(self._directory.list_keys):
            yield key, True
        for key in await self._shares.candidates() if self._shares is not None else ():
            yield key, False
        if (escrowed := (await self._read_escrow())[0]) is not None:
            yield escrowed, False
        if record != RotationRecord():  # which shows that the peers know the request
            for key in await self._ask_peers():
                yield key, False

    # -- the escrow register

    async def escrow_unless_present(self, record: RotationRecord) -> None:
        """Escrows the key unless a readable one exists, which another node may just have written as a replacement."""
        if not record.key_rotated_ms:
            left, unchanged = await self._read_escrow()
            if left is None:
                await self._escrow(self._vault.key, unchanged)

    async def remove_escrow(self) -> None:
        """Removes the escrowed key, if there is one."""
        if await self._table.read_document(ESCROW_DOCUMENT) is not None:
            await self._table.commit(self._table.system_ref(ESCROW_DOCUMENT), DeleteVersion())

    async def _read_escrow(self) -> tuple[bytes | None, HeadIs]:
        """Returns the escrowed master key if this node can decrypt it, and a precondition that it is unchanged."""
        secret = await self._runtime.offload(self._members_secret)
        left = await self._table.read_document(ESCROW_DOCUMENT) if secret is not None else None
        unchanged = HeadIs(version_ballot=None if left is None else left[1].version_ballot)
        if secret is not None and left is not None:
            with suppress(SealedError):  # it was encrypted with an earlier shared secret
                return unseal_key(left[0], secret), unchanged
        return None, unchanged

    async def _escrow(self, key: bytes, *expect: HeadIs) -> None:
        """Stores the master key in the escrow register, for the other nodes."""
        secret = await self._runtime.offload(self._members_secret)
        if secret is not None:
            sealed = seal_key(key, secret, self._runtime.rng)
            await self._table.write_document(ESCROW_DOCUMENT, sealed, expect=expect)
