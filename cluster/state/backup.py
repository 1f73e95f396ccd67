"""The backup of a cluster: the secrets of its state directories, encrypted with a passphrase.

Everything else (the layout, node ids, users, access keys, encryption keys) is stored on the drives. So a backup is the
same for all nodes, and stays valid until the secrets are rotated. The format is in docs/formats/state-directory.md. All
functions block.
"""

import hmac
import json
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from random import SystemRandom
from typing import Literal

import attrs
import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from cluster.base.errors import ConfigError, SealedError
from cluster.base.ids import ClusterId
from cluster.base.presence import exists
from cluster.state.authority_files import (
    forget_authorities,
    read_intact_authority,
    read_next_authority,
    write_next_authority,
)
from cluster.state.directory import (
    AUTHORITY_FILE,
    KEY_BYTES,
    KEY_SERVER_FILE,
    LAST_BACKUP_FILE,
    NEXT_AUTHORITY_FILE,
    NEXT_KEY_FILE,
    StateDirectory,
)
from cluster.state.durable_files import create_directory, give_to_owner_of
from cluster.state.input_files import BYTE_ORDER_MARK, hint_at_pasting, trim, visible_secret
from cluster.state.mirror import read_mirrored, write_mirrored
from cluster.state.secrets import identify_key
from cluster.transport.tls.identity import Authority, fingerprint, make_authority

MIN_PASSPHRASE = 12  # characters
RESTORE_NEWEST = (
    "With the node stopped, restore the newest backup into an empty state directory (`storectl cluster "
    "restore`)"
)
_AUTHORITY_LINE = b"authority:"
KEY_DERIVATION_BYTES = 128 << 20  # the memory that scrypt takes with the parameters of `_cipher`
_KIND = "storectl cluster backup, version 1"
_KIND_OF_A_ROTATION = "storectl cluster backup, version 2"


@attrs.frozen(kw_only=True)
class Backup:
    """The secrets that all nodes of a cluster share. During a rotation, it holds both the old and the new ones."""

    cluster: ClusterId
    master_key: bytes = attrs.field(repr=False)
    authority: Authority
    next_key: bytes | None = attrs.field(default=None, repr=False)
    next_authority: Authority | None = None

    @property
    def master_keys(self) -> list[bytes]:
        """The master key, and the next one if there is one."""
        return [self.master_key, self.next_key] if self.next_key else [self.master_key]

    @property
    def authorities(self) -> list[Authority]:
        """The certificate authority, and the next one if there is one."""
        return [self.authority, self.next_authority] if self.next_authority else [self.authority]


class _RotatingSecrets(msgspec.Struct, frozen=True, array_like=True):
    """The plaintext of version 2."""

    master_key: bytes
    authority: tuple[bytes, bytes]
    next_key: bytes | None
    next_authority: tuple[bytes, bytes] | None = None


_ROTATING_SECRETS = msgspec.msgpack.Decoder(_RotatingSecrets)


def collect_backup(state: StateDirectory, now_ms: int, held: Sequence[bytes] = ()) -> Backup:
    """Reads the secrets from a state directory. The node may be running.

    `held` is the master key and the next one, if they are from a node that has a key server.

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
    # The next secrets are read first, so that they are not missed while a rotation activates them.
    next_authority = read_next_authority(state.path)
    keys = held or state.list_keys()
    master_key = held[0] if held else state.read_key()
    stored = state.read_authority()
    if stored is not None:
        authority = Authority(*stored)
    else:
        authority = make_authority(record.cluster, now_ms)
        _write_authority(state, authority)
    next_key = next((key for key in keys[1:] if key != master_key), None)
    return Backup(
        cluster=record.cluster,
        master_key=master_key,
        authority=authority,
        next_key=next_key,
        next_authority=next_authority,
    )


def restore_backup(backup: Backup, state: StateDirectory) -> list[Path]:
    """Writes the secrets that a state directory lacks, and returns the files written. The node may be running.

    The directory is created if it is missing. No file is ever replaced.

    Raises:
        ConfigError: The directory belongs to another cluster, or holds another master key, or its node is running and
            would need another certificate authority.
        SealedError: The directory's master key is unreadable.
        OSError: A file cannot be written.
    """
    record = state.read_record()
    if record is not None and record.cluster != backup.cluster:
        raise ConfigError(
            f"the backup is of cluster {backup.cluster.hex()[:8]}, and {state.path} belongs to cluster "
            f"{record.cluster.hex()[:8]}: specify a new state directory with --state"
        )
    if state.has_key and state.read_key() not in backup.master_keys:
        raise ConfigError(
            f"{state.key_path} holds a different master key than the backup. One of them may be older than the last "
            "rotation. If that key is wrong, move it away and run this command again"
        )
    has_same_authority = state.read_authority() == (
        backup.authority.certificate,
        backup.authority.key,
    )
    lacks_next = backup.next_authority is not None and read_next_authority(state.path) is None
    if has_same_authority and lacks_next and state.is_locked:
        raise ConfigError(
            "the backup has a newer certificate authority than this node, which can take it only at a start. Stop the "
            "node, and run this command again"
        )
    create_directory(state.path, 0o700)
    written = []
    if state.read_authority() is None:
        _write_authority(state, backup.authority)
        written.append(state.path / AUTHORITY_FILE)
        has_same_authority = True
    if backup.next_authority is not None and has_same_authority and lacks_next:
        write_next_authority(state.path, backup.next_authority)
        give_to_owner_of(state.path.stat(), state.path / NEXT_AUTHORITY_FILE)
        written.append(state.path / NEXT_AUTHORITY_FILE)
    if not state.has_key:
        state.write_key(backup.master_key)
        give_to_owner_of(state.path.stat(), state.key_path)
        written.append(state.key_path)
    if backup.next_key is not None and backup.next_key not in state.list_keys():
        state.write_next_key(backup.next_key)
        give_to_owner_of(state.path.stat(), state.path / NEXT_KEY_FILE)
        written.append(state.path / NEXT_KEY_FILE)
    return written


def describe_other_authority(backup: Backup, state: StateDirectory) -> str:
    """Returns a warning if a state directory has a certificate authority that the backup lacks, and otherwise ""."""
    held = read_intact_authority(state)
    path = state.path / AUTHORITY_FILE
    if held is None or held in backup.authorities:
        return ""
    if held.created_ms >= backup.authorities[-1].created_ms:
        return f"the backup is older than the certificate authority in {path}, which was kept: make a new backup"
    return f"the certificate authority in {path} is older than the backup, but was kept. {RESTORE_NEWEST}"


def _fingerprint_authority(authority: Authority) -> bytes:
    """Returns the line by which the note of the last backup names a certificate authority."""
    return _AUTHORITY_LINE + fingerprint(authority.certificate).hex().encode()


def note_backup(backup: Backup, state: StateDirectory) -> None:
    """Records this backup for `storectl doctor`, rotations and encryption. Raises OSError."""
    lines = [_fingerprint_key(key) for key in backup.master_keys]
    if backup.next_key is not None:
        lines.append(identify_key(backup.next_key).hex().encode())
    if backup.next_authority is not None:
        lines.append(fingerprint(backup.next_authority.certificate).hex().encode())
    lines += [
        _fingerprint_authority(authority) for authority in backup.authorities if authority.is_intact
    ]
    path = state.path / LAST_BACKUP_FILE
    note = b"\n".join(lines)
    with suppress(OSError):
        if read_mirrored(path) == note:
            return
    write_mirrored(path, note)
    give_to_owner_of(state.path.stat(), path)


def judge_last_backup(state: StateDirectory) -> Literal["current", "outdated", "none"]:
    """Returns whether the last backup that this directory knows of holds its master key and its authority."""
    try:
        noted = read_mirrored(state.path / LAST_BACKUP_FILE)
        if state.has_key_server:
            wanted = read_mirrored(state.path / KEY_SERVER_FILE)
        else:
            wanted = _fingerprint_key(state.read_key())
        held = read_intact_authority(state)
    except OSError, SealedError, ConfigError:
        return "none"
    # The note names no authority if the backup had no intact one.
    if held is not None and _AUTHORITY_LINE in noted and _fingerprint_authority(held) not in noted:
        return "outdated"
    return "current" if wanted in noted.split() else "outdated"


def note_key_server(state: StateDirectory, master_key: bytes) -> None:
    """Marks the directory as one whose master key, or next master key, a key server wraps.

    The mark holds the fingerprint of `master_key`, so that `judge_last_backup` can recognize a backup without the key.
    """
    path = state.path / KEY_SERVER_FILE
    if not exists(path) or read_mirrored(path) != _fingerprint_key(master_key):
        write_mirrored(path, _fingerprint_key(master_key))


def is_backed_up(state: StateDirectory, *ids: bytes) -> bool:
    """Returns whether the last backup that this directory knows of holds the new secrets with these ids."""
    return _has_noted(state, [secret_id.hex().encode() for secret_id in ids if secret_id])


def has_backup_of(state: StateDirectory, master_key: bytes) -> bool:
    """Returns whether the last backup that this directory knows of holds this master key."""
    return _has_noted(state, [_fingerprint_key(master_key)])


def _has_noted(state: StateDirectory, lines: Sequence[bytes]) -> bool:
    try:
        noted = read_mirrored(state.path / LAST_BACKUP_FILE).split()
    except OSError:
        return False
    return all(line in noted for line in lines)


def _fingerprint_key(master_key: bytes) -> bytes:
    """Returns the line by which the note of the last backup names a master key without revealing it."""
    return hmac.digest(master_key, _KIND.encode(), "sha256").hex().encode()


def create_authority(state: StateDirectory, cluster: ClusterId, now_ms: int) -> Path:
    """Creates a new certificate authority for a cluster that has lost its own, and returns the file written.

    Raises ConfigError if the state directory already has an authority or belongs to another cluster, and OSError if the
    file cannot be written.
    """
    record = state.read_record()
    path = state.path / AUTHORITY_FILE
    if record is not None and record.cluster != cluster:
        raise ConfigError(
            f"the drive belongs to cluster {cluster.hex()[:8]}, and {state.path} to cluster "
            f"{record.cluster.hex()[:8]}: specify a new state directory with --state"
        )
    if exists(path):
        raise ConfigError(
            f"{path} already exists: copy it to the nodes that lack it. If a node refuses it as older than the last "
            "rotation, restore the newest backup instead, or remove the file if there is none"
        )
    create_directory(state.path, 0o700)
    forget_authorities(state.path)
    _write_authority(state, make_authority(cluster, now_ms))
    return path


def _write_authority(state: StateDirectory, authority: Authority) -> None:
    path = state.path / AUTHORITY_FILE
    write_mirrored(path, authority.certificate + authority.key)
    give_to_owner_of(path.parent.stat(), path)


def check_passphrase(passphrase: str) -> str:
    """Returns the passphrase of a new backup unchanged. Raises ConfigError if it is too short."""
    if len(passphrase) < MIN_PASSPHRASE:
        raise ConfigError(f"the passphrase must have at least {MIN_PASSPHRASE} characters")
    return passphrase


def encrypt_backup(backup: Backup, passphrase: str) -> bytes:
    """Returns the content of a backup file, encrypted with AES-256-GCM.

    The key derivation (scrypt) deliberately takes about half a second. Raises ConfigError if the passphrase is too
    short.
    """
    check_passphrase(passphrase)
    salt = SystemRandom().randbytes(16)
    nonce = SystemRandom().randbytes(12)
    kind, plaintext = _pack(backup)
    sealed = _cipher(passphrase, salt).encrypt(nonce, plaintext, kind.encode() + backup.cluster)
    fields = {"cluster": backup.cluster, "salt": salt, "nonce": nonce, "sealed": sealed}
    shown = {name: value.hex() for name, value in fields.items()}
    return json.dumps({"what": kind, **shown}, indent=2).encode() + b"\n"


def decrypt_backup(data: bytes, passphrase: str, *alternatives: str) -> Backup:
    """Decrypts a backup file. Raises ConfigError if all passphrases are wrong, or the file is corrupt or unknown."""
    try:
        fields = json.loads(data)
        kind = fields["what"]
        if kind not in {_KIND, _KIND_OF_A_ROTATION}:
            raise ConfigError(f"this version cannot read backups of the format {kind!r}")
        cluster, salt, nonce, sealed = (
            bytes.fromhex(fields[name]) for name in ("cluster", "salt", "nonce", "sealed")
        )
        for spelling in dict.fromkeys([*_spellings(passphrase), *alternatives]):
            with suppress(InvalidTag):
                plaintext = _cipher(spelling, salt).decrypt(nonce, sealed, kind.encode() + cluster)
                return _unpack(kind, ClusterId(cluster), plaintext)
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        hint = hint_at_pasting(data.decode(errors="replace"))
        raise ConfigError(f"the file is not a backup of a cluster: {error}{hint}") from error
    # An invisible character is the likelier cause, so this raises an error that names it.
    visible_secret(passphrase, "the passphrase is wrong: it", may_have_lines=True)
    raise ConfigError("the passphrase is wrong, or the backup is damaged")


def _spellings(passphrase: str) -> list[str]:
    """Returns the forms in which a passphrase may have encrypted a backup, beginning with the likeliest.

    Up to version 2.0, the invisible characters around it counted, such as the byte order mark of Notepad and the space
    that Windows' `echo` leaves.
    """
    visible = trim(passphrase)
    saved = [start + visible + end for end in ("", " ") for start in ("", BYTE_ORDER_MARK)]
    return [visible, passphrase, *saved]


def _pack(backup: Backup) -> tuple[str, bytes]:
    """Returns the oldest format that can hold the backup, and its plaintext."""
    authority = backup.authority
    following = backup.next_authority
    if backup.next_key is None and following is None:
        return _KIND, backup.master_key + authority.certificate + b"\0" + authority.key
    secrets = _RotatingSecrets(
        backup.master_key,
        (authority.certificate, authority.key),
        backup.next_key,
        None if following is None else (following.certificate, following.key),
    )
    return _KIND_OF_A_ROTATION, msgspec.msgpack.encode(secrets)


def _unpack(kind: str, cluster: ClusterId, plaintext: bytes) -> Backup:
    """Decodes the decrypted content of a backup in the format `kind`. It reverses `_pack`."""
    if kind == _KIND:
        certificate, _, key = plaintext[KEY_BYTES:].partition(b"\0")
        authority = Authority(certificate, key)
        return Backup(cluster=cluster, master_key=plaintext[:KEY_BYTES], authority=authority)
    secrets = _ROTATING_SECRETS.decode(plaintext)
    following = None if secrets.next_authority is None else Authority(*secrets.next_authority)
    return Backup(
        cluster=cluster,
        master_key=secrets.master_key,
        authority=Authority(*secrets.authority),
        next_key=secrets.next_key,
        next_authority=following,
    )


def _cipher(passphrase: str, salt: bytes) -> AESGCM:
    # OWASP, "Password Storage Cheat Sheet": N = 2^17, r = 8, p = 1.
    return AESGCM(Scrypt(salt=salt, length=32, n=1 << 17, r=8, p=1).derive(passphrase.encode()))
