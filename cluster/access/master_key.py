"""Finds the cluster's master key, and keeps this node's copies of it in step with a rotation (ADR 68).

The copies are the state directory, the shares on the node's drives, and the escrow register. A key is erased from the
state directory only if the rotation register names it as retired. Any other one may still be needed by somebody.

A key that a key server has wrapped has none of these copies, and is not handed to peers (ADR 68).
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial

import attrs
import msgspec
import trio
from msgspec.structs import replace

from cluster.access.key_server import KeyServer, KeyServerError
from cluster.access.rotation import Rotation, RotationRecord, rotation_document
from cluster.base.errors import ConfigError, SealedError
from cluster.base.meters import GaugeMeter
from cluster.base.runtime import Runtime
from cluster.metadata.register_client import RegisterClient
from cluster.register.mutations import DeleteVersion, HeadIs
from cluster.state.backup import RESTORE_NEWEST, note_key_server
from cluster.state.directory import KEY_BYTES, KEY_FILE, KEY_SERVER_FILE, StateDirectory
from cluster.state.key_shares import KeyShares
from cluster.state.secrets import MasterKeys, Vault, identify_key, seal_key, unseal_key

# The system register that holds the master key for nodes that lack it, encrypted with the members' shared secret. The
# first rotation removes it for good, because a former member knows that secret.
ESCROW_DOCUMENT = b"master-key"

_NO_SERVER = (
    "this node has no key server: add [ext.key_server] to its configuration, and restart it"
)
_SERVER_UP = GaugeMeter(
    "key_server_up",
    "1 if the key server unwrapped the master key at the last attempt.",
    is_summed=False,
)

AskPeers = Callable[[], Awaitable[Sequence[bytes]]]  # returns the master keys of other members


class RetiredKeyError(SealedError):
    """The state directory has only a master key that a rotation has replaced."""


class KeyServerFails(msgspec.Struct, frozen=True):
    """The event that the key server does not unwrap the master key, so that this node could not start now."""

    reason: str


class KeyServerWorks(msgspec.Struct, frozen=True):
    """The event that the key server unwraps the master key again."""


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
    _registers: RegisterClient
    _vault: Vault
    _runtime: Runtime
    _shares: KeyShares | None
    _members_secret: Callable[[], bytes | None]  # it may block
    _ask_peers: AskPeers
    _server: KeyServer | None
    # The ids of all keys that this process has known to be wrapped.
    _wrapped: set[bytes] = attrs.field(factory=set, init=False)
    # Why the last request to the key server has failed. It is empty if that request has succeeded.
    server_problem: str = attrs.field(default="", init=False)
    _sharing: trio.Lock = attrs.field(factory=trio.Lock, init=False)

    def is_wrapped(self, key: bytes) -> bool:
        """Returns whether only the key server may give this key to a node."""
        return identify_key(key) in self._wrapped

    async def list_for_peers(self) -> list[bytes]:
        """Returns the keys that a peer may have."""
        held = (self._vault.key, self._vault.keys.pending) if self._vault.is_open else ()
        # The node that has started a rotation has stored the new key before it holds it.
        stored = await self._runtime.offload(self._directory.list_keys)
        return [key for key in dict.fromkeys((*held, *stored)) if key and not self.is_wrapped(key)]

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
        """Returns the master keys of the cluster, and stores them on this node. Raises SealedError if none is found.

        It tries each key within reach. The right one is recognized by decrypting `root`, the encrypted root key pair.
        """
        async with aclosing(self._search(record)) as candidates:
            async for key, is_own in candidates:
                with suppress(SealedError):
                    keys = await self._assemble_keys(record, key)
                    keys.unseal(root)
                    await self._store(record, keys)
                    if not is_own:
                        self._runtime.emit(MasterKeyRecovered(str(self._directory.key_path)))
                    return keys
        raise await self._explain_missing_key(record)

    async def _explain_missing_key(self, record: RotationRecord) -> SealedError:
        """Returns the error for a node that has found no usable master key, with the remedy for its situation."""
        held = await self._runtime.offload(self._directory.list_keys)
        # A node that has missed a step of a rotation has the old key, too.
        is_outdated = record.rotation is None and record.has_retired(held)
        if record.wrapped_keys and self.server_problem:
            outdated = ""
            if is_outdated:
                outdated = " The backup that was restored here is older than the last rotation."
            return KeyServerError(
                f"a key server has the master key, but {self.server_problem}.{outdated} If the server is lost "
                f"for good, restore the backup: storectl cluster restore FILE --state {self._directory.path}"
            )
        if is_outdated:
            return RetiredKeyError(
                f"the master key in {self._directory.path} has been replaced: it is from a backup that is older than "
                f"the last rotation. {RESTORE_NEWEST}. Only if there is none, move the files {KEY_FILE}* away, and "
                "give up all that is encrypted with `storectl cluster replace-key`"
            )
        state = self._directory.path
        problem = "this secret was encrypted with a different master key"
        try:
            await self._runtime.offload(self._directory.read_key)
        except SealedError as error:
            problem = str(error)
        return SealedError(
            f"{problem}. Without the cluster's master key, access keys cannot be verified and encrypted objects "
            "cannot be read. Is there another state directory? Specify it with --state. Is there a backup? "
            f"storectl cluster restore FILE --state {state}. If the drives were restored from before a rotation, move "
            "that directory away, and restore the backup from before that rotation into an empty state directory. "
            "Otherwise, give up the secrets of all access keys and all objects encrypted with SSE-S3 or SSE-KMS: "
            f"storectl cluster replace-key --state {state}"
        )

    async def renew_shares(self) -> bool:
        """Updates the shares of the master key once it is known. Returns False if a drive could not be written."""
        async with self._sharing:
            if self._shares is None or not self._vault.is_open:
                return True
            if self.is_wrapped(self._vault.key):
                return await self._shares.remove()
            return await self._shares.keep(self._vault.key)

    async def announce_replacement(self, record: RotationRecord, key: bytes) -> None:
        """Prepares the cluster for a key that replaces a lost one. A rotation of the lost key ends.

        Raises ConfigError if the key server may only be down.
        """
        if record.wrapped_keys and self.server_problem and self._server is not None:
            raise ConfigError(
                f"a key server has the master key, but {self.server_problem}. Only if its key is lost for good, and "
                "there is no backup, start the node without [ext.key_server], and run this command again"
            )
        if record.rotation is not None:
            await rotation_document(self._registers).update(
                lambda latest: replace(latest, rotation=None)
            )
        if not record.key_rotated_ms:
            await self._escrow(key)

    # -- rotating

    async def begin(self, rotation: Rotation, *, on_server: bool) -> tuple[Rotation, bytes, bytes]:
        """Makes a new key, and stores it beside the current one unless the key server is to wrap it.

        Returns the rotation to it, the key, and the wrapped key or b"". Raises ConfigError or KeyServerError.
        """
        old = self._vault.key
        new = self._runtime.rng.randbytes(KEY_BYTES)
        wrapped = b""
        if on_server:
            wrapped = await self._wrap(new)
        else:
            await self._runtime.offload(partial(self._directory.write_next_key, new))
        sealed = seal_key(old, new, self._runtime.rng)
        named = replace(
            rotation, new_key=identify_key(new), old_key=identify_key(old), sealed_old_key=sealed
        )
        return named, new, wrapped

    async def follow(self, record: RotationRecord) -> None:
        """Does what the step of the rotation asks of a running node. Raises SealedError if it lacks the new key."""
        key = self._vault.key
        if record.active_key:
            key = await self._find(record, record.active_key) or key
        keys = await self._assemble_keys(record, key)
        await self._store(record, keys)
        self._vault.hold(keys)
        await self.renew_shares()
        wanted = b"" if record.rotation is None else record.rotation.new_key
        if wanted and wanted not in map(identify_key, keys.all):
            raise self._describe_lack(record, wanted)

    def _describe_lack(self, record: RotationRecord, wanted: bytes) -> SealedError:
        """Returns the error for a node that cannot get the master key with the id `wanted`."""
        if wanted in dict(record.wrapped_keys):
            return KeyServerError(self.server_problem)
        return SealedError("no node that answers has the new master key")

    async def _assemble_keys(self, record: RotationRecord, key: bytes) -> MasterKeys:
        """Returns the keys that a node must hold at this step of a rotation, if `key` is its current one.

        Before the activation, these include the new key as the pending one. Afterwards they include the old key, until
        the step "drop". Raises SealedError if the new key is active, and `key` is another.
        """
        rotation = record.rotation
        if rotation is None or not rotation.new_key:
            return MasterKeys(key)
        if rotation.step == "prepare":
            pending = await self._find(record, rotation.new_key)
            return MasterKeys(key, pending=None if pending == key else pending)
        if identify_key(key) != rotation.new_key:
            raise self._describe_lack(record, rotation.new_key)
        sealed = rotation.sealed_old_key
        return MasterKeys(key, previous=unseal_key(sealed, key) if sealed else None)

    async def _store(self, record: RotationRecord, keys: MasterKeys) -> None:
        """Makes the state directory hold these keys, except those that a key server has wrapped, and no retired ones.

        In the place of a wrapped key, the directory gets a note that a key server has it.
        """
        self._wrapped.update(dict(record.wrapped_keys))
        directory = self._directory
        current = self._unless_wrapped(keys.current)
        pending = self._unless_wrapped(keys.pending)
        has_server = (current, pending) != (keys.current, keys.pending)

        def store() -> None:
            if has_server:
                note_key_server(directory, keys.current)
            # A backup from a rotation restores the current key as the next one, which another rotation displaces.
            is_restored = keys.current in directory.list_keys()
            directory.keep_keys(
                keys.current if is_restored else current, pending, record.retired_keys
            )
            if not has_server:
                directory.remove(KEY_SERVER_FILE)

        await self._runtime.offload(store)
        if not has_server and record.rotation is None:
            self.server_problem = ""
            _SERVER_UP.series.clear()

    def _unless_wrapped(self, key: bytes | None) -> bytes | None:
        """Returns the key if the state directory may hold it, and otherwise None."""
        return None if key is None or self.is_wrapped(key) else key

    # -- searching

    async def _find(self, record: RotationRecord, wanted: bytes) -> bytes | None:
        """Returns the master key with the id `wanted`, or None if it is not within reach."""
        if self._vault.is_open:
            for key in self._vault.keys.all:
                if identify_key(key) == wanted:
                    return key
        async with aclosing(self._search(record)) as candidates:
            async for key, _ in candidates:
                if identify_key(key) == wanted:
                    return key
        return None

    async def _search(self, record: RotationRecord) -> AsyncGenerator[tuple[bytes, bool]]:
        """Yields all keys within reach, the nearest first, and whether each is from its usual place."""
        for key in await self._runtime.offload(self._directory.list_keys):
            yield key, True
        if self._shares is not None:
            for key in await self._shares.candidates():
                yield key, False
        for key_id, wrapped in reversed(record.wrapped_keys):
            with suppress(KeyServerError):
                unwrapped = await self._unwrap(key_id, wrapped)
                yield unwrapped, True
        escrowed, _ = await self._read_escrow()
        if escrowed is not None:
            yield escrowed, False
        if record != RotationRecord():  # a rotation has begun at some time
            for key in await self._ask_peers():
                yield key, False

    # -- the key server

    async def check_server(self, record: RotationRecord) -> None:
        """Tests whether the key server still unwraps the current master key, without which the node could not start.

        If it does, a plain copy of that key, as the restoration of a backup leaves it, is erased from the state
        directory.
        """
        key_id = identify_key(self._vault.key)
        wrapped = dict(record.wrapped_keys).get(key_id)
        if wrapped is not None:
            with suppress(KeyServerError):
                await self._unwrap(key_id, wrapped)
                await self._runtime.offload(partial(self._directory.erase_keys, [key_id]))

    async def _wrap(self, key: bytes) -> bytes:
        """Has the key server wrap a key, and checks that it can also unwrap it. Raises ConfigError, KeyServerError."""
        if self._server is None:
            raise ConfigError(_NO_SERVER)
        wrapped = await self._server.wrap(key)
        await self._unwrap(identify_key(key), wrapped)
        return wrapped

    async def _unwrap(self, key_id: bytes, wrapped: bytes) -> bytes:
        """Has the key server unwrap the master key with the id `key_id`. Raises KeyServerError.

        The outcome is recorded in `server_problem` and in a gauge, and any change of it is emitted as an event.
        """
        key = b""
        problem = _NO_SERVER
        if self._server is not None:
            try:
                key = await self._server.unwrap(wrapped)
                is_right = identify_key(key) == key_id
                problem = "" if is_right else "the key server returns another key"
            except KeyServerError as error:
                problem = str(error)
        if problem != self.server_problem:
            self._runtime.emit(KeyServerFails(problem) if problem else KeyServerWorks())
        self.server_problem = problem
        _SERVER_UP.set(int(not problem))
        if problem:
            raise KeyServerError(problem)
        return key

    # -- the escrow register

    async def escrow_unless_present(self, record: RotationRecord) -> None:
        """Escrows the key unless a readable one exists, which another node may just have written as a replacement."""
        if not record.key_rotated_ms:
            escrowed, unchanged = await self._read_escrow()
            if escrowed is None:
                await self._escrow(self._vault.key, unchanged)

    async def remove_escrow(self) -> None:
        """Removes the escrowed key, if there is one."""
        if await self._registers.read_document(ESCROW_DOCUMENT) is not None:
            await self._registers.commit(
                self._registers.system_ref(ESCROW_DOCUMENT), DeleteVersion()
            )

    async def _read_escrow(self) -> tuple[bytes | None, HeadIs]:
        """Returns the escrowed master key if this node can decrypt it, and a precondition that it is unchanged."""
        secret = await self._runtime.offload(self._members_secret)
        if secret is None:
            return None, HeadIs(version_ballot=None)
        stored = await self._registers.read_document(ESCROW_DOCUMENT)
        if stored is None:
            return None, HeadIs(version_ballot=None)
        sealed, version = stored
        unchanged = HeadIs(version_ballot=version.version_ballot)
        with suppress(SealedError):  # it was encrypted with an earlier shared secret
            return unseal_key(sealed, secret), unchanged
        return None, unchanged

    async def _escrow(self, key: bytes, *expect: HeadIs) -> None:
        """Stores the master key in the escrow register, for the other nodes."""
        secret = await self._runtime.offload(self._members_secret)
        if secret is not None:
            sealed = seal_key(key, secret, self._runtime.rng)
            await self._registers.write_document(ESCROW_DOCUMENT, sealed, expect=expect)
