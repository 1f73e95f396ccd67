"""Recovers the key-encryption keys of a stopped store, and tests master keys against its drives. All I/O blocks."""

from collections.abc import Sequence
from contextlib import suppress

import attrs
import trio

from cluster.access.key_encryption_keys import KEY_ENCRYPTION_KEYS_DOCUMENT, open_secrets
from cluster.access.master_key import ESCROW_DOCUMENT
from cluster.access.records import ROOT
from cluster.access.rotation import ROTATION_DECODER, ROTATION_DOCUMENT, RotationRecord
from cluster.base.errors import SealedError
from cluster.layout.document import Layout
from cluster.layout.partitions import KeySpace
from cluster.offline.drives import OfflineDrive, OfflineDrives
from cluster.offline.registers import OfflineRegisters
from cluster.offline.store import OfflineStore
from cluster.state.directory import derive_members_secret
from cluster.state.key_shares import combine_shares
from cluster.state.secrets import identify_key, is_sealed_with, unseal_key


@attrs.frozen
class KeyEvidence:
    """What some drives tell about the master key. Those of a node that has no system drive tell nothing."""

    _record: RotationRecord
    _root: bytes | None  # the encrypted root key pair, if it is certainly the current one

    def describe_mismatch(self, keys: Sequence[bytes]) -> str:
        """Returns why none of these master keys opens the store, or "" if one of them may.

        The text completes a sentence that begins with the source of the keys, such as "the backup".
        """
        if self._record.has_retired(keys):
            return "is older than the last rotation of the master key"
        if self._root is None or self._record.active_key in map(identify_key, keys):
            return ""
        fits = any(is_sealed_with(self._root, key) for key in keys)
        return "" if fits else "has another master key than these drives need"


def read_key_evidence(layout: Layout | None, drives: Sequence[OfflineDrive]) -> KeyEvidence:
    """Reads the registers that name the master key."""
    system = OfflineRegisters(layout, KeySpace.SYSTEM, drives)
    stored = system.read_document(ROTATION_DOCUMENT)
    root = system.read_document(ROOT)
    record = ROTATION_DECODER.decode(stored) if stored else RotationRecord()
    return KeyEvidence(record, root if system.has_read_quorum else None)


def find_data_secrets(
    store: OfflineStore,
    drives: OfflineDrives,
    master_keys: Sequence[bytes],
    authority_keys: Sequence[bytes],
) -> dict[bytes, bytes]:
    """Returns, by id, the secrets of all key-encryption keys that can be decrypted.

    Besides the given master keys, it tries those that a starting node would find: the key reconstructed from the shares
    on the drives, and the escrowed key, which is decrypted with a secret derived from the CA's private key. During
    a rotation, the new key also yields the old one.
    """
    keys = [*master_keys, *trio.run(combine_shares, [drive.path for drive in drives.drives])]
    if escrowed := store.read_document(ESCROW_DOCUMENT):
        for key in authority_keys:
            with suppress(SealedError):
                keys.append(unseal_key(escrowed, derive_members_secret(key)))
    stored = store.read_document(ROTATION_DOCUMENT)
    rotation = ROTATION_DECODER.decode(stored).rotation if stored else None
    if rotation is not None:
        for key in list(keys):
            with suppress(SealedError):
                keys.append(unseal_key(rotation.sealed_old_key, key))
    document = store.read_document(KEY_ENCRYPTION_KEYS_DOCUMENT)
    return open_secrets(document, set(keys)) if document is not None else {}
