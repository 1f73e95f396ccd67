"""Creates the cluster's master key and root key pair at the first start, and loads them at later starts.

The master key encrypts the secrets of access keys and the key-encryption keys. If it is lost, so are those secrets and
the objects encrypted with those keys. Unencrypted objects are not affected.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial

import attrs
import msgspec
import trio

from cluster.access.credentials import AccessKeyLookup
from cluster.access.directory import Directory
from cluster.access.records import ROOT
from cluster.base.errors import ClusterError, ConfigError, SealedError, UnavailableError
from cluster.base.runtime import Runtime
from cluster.metadata.table import Table
from cluster.register.mutations import HeadIs
from cluster.state.directory import KEY_BYTES, StateDirectory
from cluster.state.key_shares import KeyShares
from cluster.state.secrets import ALLOW_WELL_KNOWN, KeyPair, Vault, draw_key_pair, seal, unseal

# The system register that holds the master key for nodes that lack it, encrypted with the members' shared secret.
ESCROW_DOCUMENT = b"master-key"


class MasterKeyMade(msgspec.Struct, frozen=True):
    """The event that a new master key was written to the state directory."""

    path: str
    advice: str


class MasterKeyRecovered(msgspec.Struct, frozen=True):
    """The event that a missing or wrong master key in the state directory was restored from the drives."""

    path: str


class RootKeyPairReplaced(msgspec.Struct, frozen=True):
    """The event that the root key pair was replaced by the different one that the operator has supplied."""

    access_key: str


class RootSecretWellKnown(msgspec.Struct, frozen=True):
    """The event that the node runs with a well-known root secret key, because a setting allows that."""

    advice: str = (
        "anyone who reaches this node can read and delete everything: use it only for development"
    )


def master_key_made(directory: StateDirectory) -> MasterKeyMade:
    """Returns the event for a new master key, with advice for the operator."""
    advice = (
        "back this up: storectl cluster backup FILE. If the master key is lost, so are the secrets of all access "
        "keys and all objects encrypted with SSE-S3 or SSE-KMS"
    )
    return MasterKeyMade(path=str(directory.key_path), advice=advice)


@attrs.define(eq=False)
class ClusterKeys:
    """The cluster's master key and root key pair. `given` is the pair that the operator supplied, if any."""

    directory: StateDirectory
    given: KeyPair | None
    _table: Table
    _vault: Vault
    _credentials: AccessKeyLookup
    _access: Directory
    _runtime: Runtime
    _shares: KeyShares | None = None  # shares of the master key on this node's drives
    # Returns a secret that all members share. It may block.
    _members_secret: Callable[[], bytes | None] = lambda: None
    # Whether `given` replaces a different pair, if the node has no peers that could be given another.
    _adopts_given: bool = attrs.field(default=False, kw_only=True)
    _allows_well_known: bool = attrs.field(default=False, kw_only=True)
    _saving: trio.Lock = attrs.field(factory=trio.Lock, init=False)
    _saved: KeyPair | None = attrs.field(default=None, init=False)
    _sharing: trio.Lock = attrs.field(factory=trio.Lock, init=False)
    _shared: bytes | None = attrs.field(default=None, init=False, repr=False)

    async def recall(self) -> None:
        """Loads the keys of the state directory, which authenticate requests for the status until a quorum answers."""
        self._credentials.saved_keys = await self._runtime.offload(self.directory.read_keys)

    async def open(self, *, may_make: bool = True, has_peers: bool = False) -> None:
        """Loads the master key and the root key pair, creating them if the cluster has none and `may_make` is true.

        With `has_peers`, the master key is also stored in the cluster, so that a node that loses its copy can recover
        it.

        Raises:
            SealedError: The master key is missing or wrong.
            ConfigError: The operator supplied a root key pair that is not the cluster's, or the cluster's is
                well-known.
            UnavailableError: There is no quorum, or the keys do not exist yet and `may_make` is false.
        """
        known = await self._table.read_document(ROOT)
        if known is None and not may_make:
            raise UnavailableError("the first node has not created the root key pair yet")
        if known is None:
            key, pair = await self._make()
        else:
            key, pair = await self._load_keys(known[0])
        if self.given is not None and self.given != pair:
            if has_peers or not self._adopts_given:
                raise ConfigError(
                    "the root key pair that was given is not this cluster's (was it rotated?): leave "
                    "STORECTL_ROOT_ACCESS_KEY and STORECTL_ROOT_SECRET_KEY out, or give the right ones"
                )
            pair = self.given
            await self._access.access_keys.write_root(seal(pair, key, self._runtime.rng))
            self._runtime.emit(RootKeyPairReplaced(pair.access_key))
        self._check_well_known(pair)
        self._vault.open(key)
        await self._save(pair)
        await self._share(key)
        if has_peers:
            with suppress(ClusterError):  # another node or the next start will retry
                await self._escrow_unless_present(key)

    async def rotate_root(self) -> KeyPair:
        """Replaces the root key pair in the cluster and in the state directory. Raises the errors of Directory."""
        pair = await self._access.access_keys.rotate_root()
        await self._save(pair)
        return pair

    async def replace_key(self) -> KeyPair | None:
        """Replaces a lost master key, and returns the new root key pair. Returns None if the key is not lost.

        The secrets of access keys remain encrypted with the lost key until `AccessKeys.rotate` replaces them.
        """
        known = await self._table.read_document(ROOT)
        if known is None:
            raise ConfigError("this cluster has no root key pair yet: it was never started")
        try:
            await self._load_keys(known[0])
        except SealedError:
            key = self._runtime.rng.randbytes(KEY_BYTES)
            pair = self.given or draw_key_pair(self._runtime.rng)
            await self._escrow(key)
            await self._access.access_keys.write_root(seal(pair, key, self._runtime.rng))
            await self._keep(key)
            self._vault.open(key)
            await self._save(pair)
            await self._share(key)
            return pair
        return None

    async def follow(self) -> None:
        """Updates the root key pair in the state directory whenever another node rotates it. Runs until cancelled."""
        while True:
            changed = self._credentials.root_changed
            if self._credentials.root not in {None, self._saved}:
                await self._save(self._credentials.root)
            await changed.wait()

    async def renew_shares(self) -> None:
        """Writes new shares of the master key if an open drive lacks one. Does nothing before the key is known."""
        async with self._sharing:
            if self._shares is not None and self._shared is not None:
                await self._shares.keep(self._shared)

    def _check_well_known(self, pair: KeyPair) -> None:
        if not pair.is_well_known:
            return
        if not self._allows_well_known:
            raise ConfigError(
                f"the root secret key of this store is a well-known default: start it with {ALLOW_WELL_KNOWN}, "
                "and replace the key with `storectl key rotate --root`"
            )
        self._runtime.emit(RootSecretWellKnown())

    async def _make(self) -> tuple[bytes, KeyPair]:
        if self.directory.has_key:  # an earlier start was interrupted
            key = await self._runtime.offload(self.directory.read_key)
        else:
            key = self._runtime.rng.randbytes(KEY_BYTES)
            await self._keep(key)
        pair = self.given or draw_key_pair(self._runtime.rng)
        sealed = seal(pair, key, self._runtime.rng)
        await self._table.write_document(ROOT, sealed, expect=(HeadIs(version_ballot=None),))
        return key, pair

    async def _load_keys(self, document: bytes) -> tuple[bytes, KeyPair]:
        state = self.directory.path
        try:
            key = await self._runtime.offload(self.directory.read_key)
            return key, unseal(document, key)
        except SealedError as error:
            for key in await self._find_keys():
                with suppress(SealedError):
                    pair = unseal(document, key)
                    await self._runtime.offload(partial(self.directory.write_key, key))
                    self._runtime.emit(MasterKeyRecovered(str(self.directory.key_path)))
                    return key, pair
            raise SealedError(
                f"{error}. Without the cluster's master key, access keys cannot be verified and encrypted objects "
                "cannot be read. Is there another state directory? Specify it with --state. Is there a backup? "
                f"storectl cluster restore FILE --state {state}. Otherwise, give up the secrets of all access keys "
                f"and all objects encrypted with SSE-S3 or SSE-KMS: storectl cluster replace-key --state {state}"
            ) from error

    async def _find_keys(self) -> list[bytes]:
        """Returns candidates for the master key, from the shares on this node's drives and from the escrow register."""
        found = await self._shares.candidates() if self._shares is not None else []
        left, _ = await self._read_escrow()
        return found if left is None else [*found, left]

    async def _read_escrow(self) -> tuple[bytes | None, HeadIs]:
        """Returns the escrowed master key if this node can decrypt it, and a precondition that it is unchanged."""
        secret = await self._runtime.offload(self._members_secret)
        left = await self._table.read_document(ESCROW_DOCUMENT) if secret is not None else None
        unchanged = HeadIs(version_ballot=None if left is None else left[1].version_ballot)
        if secret is not None and left is not None:
            with suppress(SealedError):  # it was encrypted with an earlier shared secret
                return bytes.fromhex(unseal(left[0], secret).secret_key), unchanged
        return None, unchanged

    async def _escrow_unless_present(self, key: bytes) -> None:
        """Escrows the key unless a readable one exists, which another node may just have written as a replacement."""
        left, unchanged = await self._read_escrow()
        if left is None:
            await self._escrow(key, unchanged)

    async def _escrow(self, key: bytes, *expect: HeadIs) -> None:
        """Stores the master key in the escrow register, for the other nodes."""
        secret = await self._runtime.offload(self._members_secret)
        if secret is not None:
            pair = KeyPair(access_key=ESCROW_DOCUMENT.decode(), secret_key=key.hex())
            sealed = seal(pair, secret, self._runtime.rng)
            await self._table.write_document(ESCROW_DOCUMENT, sealed, expect=expect)

    async def _share(self, key: bytes) -> None:
        self._shared = key
        await self.renew_shares()

    async def _keep(self, key: bytes) -> None:
        await self._runtime.offload(partial(self.directory.write_key, key))
        self._runtime.emit(master_key_made(self.directory))

    async def _save(self, pair: KeyPair) -> None:
        async with self._saving:
            await self._runtime.offload(partial(self.directory.write_credentials, pair))
            self._saved = pair
            self._credentials.saved_keys = self._vault.key, pair
