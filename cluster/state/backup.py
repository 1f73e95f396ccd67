"""The backup of a cluster: the secrets of its state directories, encrypted with a passphrase.

Everything else (the layout, node ids, users, access keys, encryption keys) is stored on the drives. So a backup is the
same for all nodes, and stays valid while the cluster changes. The format is in docs/formats/state-directory.md. All
functions block.
"""

import hmac
import json
import os
from contextlib import suppress
from pathlib import Path
from random import SystemRandom
from typing import Literal

import attrs
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from cluster.base.errors import ConfigError, SealedError
from cluster.base.ids import ClusterId
from cluster.state.directory import AUTHORITY_FILE, KEY_BYTES, LAST_BACKUP_FILE, StateDirectory
from cluster.state.durable_files import create_directory, write_private
from cluster.transport.tls.identity import Authority, make_authority

MIN_PASSPHRASE = 12  # characters
_KIND = "storectl cluster backup, version 1"


@attrs.frozen(kw_only=True)
class Backup:
    """The secrets that all nodes of a cluster share."""

    cluster: ClusterId
    master_key: bytes = attrs.field(repr=False)
    authority: Authority


def collect_backup(state: StateDirectory, now_ms: int) -> Backup:
    """Reads the secrets from a state directory. The node may be running.

    A node that has never had peers has no certificate authority, so one is created here and used when the cluster
    grows. Otherwise the backup would become stale when the second node joins.

    Raises:
        ConfigError: The directory belongs to no cluster.
        SealedError: The master key is missing or unreadable.
        OSError: The new authority cannot be written.
    """
    record = state.read_record()
    if record is None:
        raise ConfigError(
            f"no node has finished a start with the state directory {state.path}: specify another one with --state, or "
            "wait until the node is ready"
        )
    master_key, stored = state.read_key(), state.read_authority()
    if stored is not None:
        authority = Authority(*stored)
    else:
        authority = make_authority(record.cluster, now_ms)
        _write_authority(state, authority)
    return Backup(cluster=record.cluster, master_key=master_key, authority=authority)


def restore_backup(backup: Backup, state: StateDirectory) -> list[Path]:
    """Writes the secrets that a state directory lacks, and returns the files written. The node may be running.

    The directory is created if it is missing. No file is ever replaced.

    Raises:
        ConfigError: The directory belongs to another cluster, or holds another master key.
        SealedError: The directory's master key is unreadable.
        OSError: A file cannot be written.
    """
    record = state.read_record()
    if record is not None and record.cluster != backup.cluster:
        raise ConfigError(
            f"the backup is of cluster {backup.cluster.hex()[:8]}, and {state.path} belongs to cluster "
            f"{record.cluster.hex()[:8]}: specify a new state directory with --state"
        )
    if state.has_key and state.read_key() != backup.master_key:
        raise ConfigError(
            f"{state.key_path} holds a different master key than the backup. If that key is wrong, move it away and "
            "run this command again"
        )
    create_directory(state.path, 0o700)
    written = []
    if state.read_authority() is None:
        _write_authority(state, backup.authority)
        written.append(state.path / AUTHORITY_FILE)
    if not state.has_key:
        state.write_key(backup.master_key)
        _hand_to_owner(state.key_path)
        written.append(state.key_path)
    return written


def note_backup(backup: Backup, state: StateDirectory) -> None:
    """Records for `storectl doctor` that this backup exists. A directory that cannot be written is left alone."""
    with suppress(OSError):
        write_private(state.path / LAST_BACKUP_FILE, _fingerprint(backup.master_key))
        _hand_to_owner(state.path / LAST_BACKUP_FILE)


def judge_last_backup(state: StateDirectory) -> Literal["current", "outdated", "none"]:
    """Returns whether the last backup that this directory knows of holds its master key."""
    try:
        noted, key = (state.path / LAST_BACKUP_FILE).read_bytes(), state.read_key()
    except (OSError, SealedError):
        return "none"
    return "current" if noted == _fingerprint(key) else "outdated"


def _fingerprint(master_key: bytes) -> bytes:
    return hmac.digest(master_key, _KIND.encode(), "sha256").hex().encode()


def create_authority(state: StateDirectory, cluster: ClusterId, now_ms: int) -> Path:
    """Creates a new certificate authority for a cluster that has lost its own, and returns the file written.

    Raises ConfigError if the state directory already has an authority or belongs to another cluster, and OSError if the
    file cannot be written.
    """
    record, path = state.read_record(), state.path / AUTHORITY_FILE
    if record is not None and record.cluster != cluster:
        raise ConfigError(
            f"the drive belongs to cluster {cluster.hex()[:8]}, and {state.path} to cluster "
            f"{record.cluster.hex()[:8]}: specify a new state directory with --state"
        )
    if path.exists():
        raise ConfigError(f"{path} already exists: copy it to the nodes that lack it")
    create_directory(state.path, 0o700)
    _write_authority(state, make_authority(cluster, now_ms))
    return path


def _write_authority(state: StateDirectory, authority: Authority) -> None:
    path = state.path / AUTHORITY_FILE
    write_private(path, authority.certificate + authority.key)
    _hand_to_owner(path)


def _hand_to_owner(path: Path) -> None:
    """If running as root, gives a file to the owner of its directory, which is the user that runs the node."""
    if os.geteuid() == 0:
        directory = path.parent.stat()
        os.chown(path, directory.st_uid, directory.st_gid, follow_symlinks=False)


def encrypt_backup(backup: Backup, passphrase: str) -> bytes:
    """Returns the content of a backup file, encrypted with AES-256-GCM.

    The key derivation (scrypt) deliberately takes about half a second. Raises ConfigError if the passphrase is too
    short.
    """
    if len(passphrase) < MIN_PASSPHRASE:
        raise ConfigError(f"the passphrase must have at least {MIN_PASSPHRASE} characters")
    salt, nonce = SystemRandom().randbytes(16), SystemRandom().randbytes(12)
    plaintext = backup.master_key + backup.authority.certificate + b"\0" + backup.authority.key
    sealed = _cipher(passphrase, salt).encrypt(nonce, plaintext, _KIND.encode() + backup.cluster)
    fields = {"cluster": backup.cluster, "salt": salt, "nonce": nonce, "sealed": sealed}
    shown = {name: value.hex() for name, value in fields.items()}
    return json.dumps({"what": _KIND, **shown}, indent=2).encode() + b"\n"


def decrypt_backup(data: bytes, passphrase: str) -> Backup:
    """Decrypts a backup file. Raises ConfigError if the passphrase is wrong, or the file is corrupt or unknown."""
    try:
        fields = json.loads(data)
        if fields["what"] != _KIND:
            raise ConfigError(f"this version cannot read backups of the format {fields['what']!r}")
        cluster, salt, nonce, sealed = (
            bytes.fromhex(fields[name]) for name in ("cluster", "salt", "nonce", "sealed")
        )
        plaintext = _cipher(passphrase, salt).decrypt(nonce, sealed, _KIND.encode() + cluster)
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise ConfigError(f"the file is not a backup of a cluster: {error}") from error
    except InvalidTag:
        raise ConfigError("the passphrase is wrong, or the backup is damaged") from None
    certificate, _, key = plaintext[KEY_BYTES:].partition(b"\0")
    return Backup(
        cluster=ClusterId(cluster),
        master_key=plaintext[:KEY_BYTES],
        authority=Authority(certificate, key),
    )


def _cipher(passphrase: str, salt: bytes) -> AESGCM:
    # OWASP, "Password Storage Cheat Sheet": N = 2^17, r = 8, p = 1, which takes 128 MiB.
    return AESGCM(Scrypt(salt=salt, length=32, n=1 << 17, r=8, p=1).derive(passphrase.encode()))
