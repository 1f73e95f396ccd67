"""Recovers the key-encryption keys of a stopped store. All I/O blocks."""

from collections.abc import Sequence
from contextlib import suppress

import trio

from cluster.access.key_encryption_keys import KEY_ENCRYPTION_KEYS_DOCUMENT, open_secrets
from cluster.access.master_key import ESCROW_DOCUMENT
from cluster.access.rotation import ROTATION_DECODER, ROTATION_DOCUMENT
from cluster.base.errors import SealedError
from cluster.offline.drives import OfflineDrives
from cluster.offline.store import OfflineStore
from cluster.state.directory import derive_members_secret
from cluster.state.key_shares import combine_shares
from cluster.state.secrets import unseal_key


def find_data_secrets(
    store: OfflineStore,
    found: OfflineDrives,
    master_keys: Sequence[bytes],
    authority_keys: Sequence[bytes],
) -> dict[bytes, bytes]:
    """Returns, by id, the secrets of all key-encryption keys that can be decrypted.

    Besides the given master keys, it tries those that a starting node would find: the key reconstructed from the shares
    on the drives, and the escrowed key, which is decrypted with a secret derived from the CA's private key. During
    a rotation, the new key also yields the old one.
    """
    keys = [*master_keys, *trio.run(combine_shares, [drive.path for drive in found.drives])]
    if replaced := store.read_document(ESCROW_DOCUMENT):
        for key in authority_keys:
            with suppress(SealedError):
                keys.append(unseal_key(replaced, derive_members_secret(key)))
    stored = store.read_document(ROTATION_DOCUMENT)
    if stored and (rotation := ROTATION_DECODER.decode(stored).rotation) is not None:
        for key in list(keys):
            with suppress(SealedError):
                keys.append(unseal_key(rotation.sealed_old_key, key))
    document = store.read_document(KEY_ENCRYPTION_KEYS_DOCUMENT)
    return open_secrets(document, set(keys)) if document is not None else {}
