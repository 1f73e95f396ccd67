"""Moves identities between two stores, with their ids, and with secrets that only the two can read.

A page is encrypted for the target with HPKE (RFC 9180), and the target stores its secrets under its own master key.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes, hpke
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from msgspec.structs import replace

from cluster.access.directory import Directory
from cluster.access.editor import RecordEditor
from cluster.access.records import (
    RECORD_PREFIXES,
    AccessKey,
    Account,
    LdapLink,
    Policy,
    Providers,
    Record,
    Role,
    User,
    UserGroup,
    document_name,
)
from cluster.access.registers import find_record, list_names
from cluster.admin.api.backup import IdentityChanges, IdentityKind, IdentityPage
from cluster.base.errors import ConfigError, NotFoundError, SealedError
from cluster.state.secrets import KeyPair, Vault

# LdapGrants is left out. Without its directory, a store would never learn that a person has left.
_KINDS: Mapping[IdentityKind, type[Record]] = {
    "account": Account,
    "policy": Policy,
    "group": UserGroup,
    "user": User,
    "ldap-link": LdapLink,
    "role": Role,
    "key": AccessKey,
    "providers": Providers,
}
_SUITE = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
_PURPOSE = b"storectl identities 1"
_PAGE_RECORDS = 200
_PAGE_BYTES = 64 * 1024  # so that a page fits into an admin request
_UNDECRYPTABLE = (
    "The source cannot decrypt this secret, because its master key was lost. Replace the secret there, or remove "
    "the identity."
)
_ROOT_KEY = "This key has the id of the target's root key. Give the target another root key."


class _PortableRecord(msgspec.Struct, frozen=True):
    """A record, and its secrets in the order of `_sealed_of`. A secret is None if it cannot be decrypted."""

    record: Record
    secrets: list[KeyPair | None]


class _PortablePage(msgspec.Struct, frozen=True):
    """All records of a kind whose register names are above `after`, and at most `last` unless that is None."""

    kind: IdentityKind
    after: bytes
    last: bytes | None
    entries: list[_PortableRecord]


_decoder = msgspec.msgpack.Decoder(_PortablePage)


def recipient_of(vault: Vault) -> bytes:
    """Returns the public key for which other stores encrypt. All nodes of a store have the same one."""
    return _private_key(vault).public_key().public_bytes_raw()


def _private_key(vault: Vault) -> X25519PrivateKey:
    derivation = HKDF(hashes.SHA256(), length=32, salt=None, info=_PURPOSE)
    return X25519PrivateKey.from_private_bytes(derivation.derive(vault.key))


async def export_page(
    editor: RecordEditor, kind: IdentityKind, after: bytes, recipient: bytes
) -> IdentityPage:
    """Returns the next records of a kind. Raises ClusterError."""
    prefix = RECORD_PREFIXES[_KINDS[kind]]
    names = await list_names(editor.registers, prefix, after=after, limit=_PAGE_RECORDS)
    last = names[-1] if len(names) == _PAGE_RECORDS else None
    entries: list[_PortableRecord] = []
    size = 0
    for name in names:
        record = await find_record(editor.registers, name, _KINDS[kind])
        if record is None:
            continue
        entry = _PortableRecord(
            record, [_open(editor.vault, sealed) for sealed in _sealed_of(record)]
        )
        size += len(msgspec.msgpack.encode(entry))
        if entries and size > _PAGE_BYTES:
            last = document_name(entries[-1].record)
            break
        entries.append(entry)
    page = msgspec.msgpack.encode(_PortablePage(kind, after, last, entries))
    try:
        encrypted = _SUITE.encrypt(page, X25519PublicKey.from_public_bytes(recipient), _PURPOSE)
    except ValueError as error:
        raise ConfigError("the recipient is not a usable X25519 key") from error
    return IdentityPage(encrypted, None if last is None else last.decode())


async def import_page(
    directory: Directory, encrypted: bytes, *, is_dry_run: bool
) -> IdentityChanges:
    """Makes the records in the range of a page equal to it. It can be repeated. Raises ClusterError."""
    editor = directory.editor
    page = _decrypt(editor.vault, encrypted)
    kind = _KINDS[page.kind]
    below = b"" if page.last is None else page.last + b"\0"
    names = await list_names(editor.registers, RECORD_PREFIXES[kind], after=page.after, below=below)
    wanted = {document_name(entry.record): entry for entry in page.entries}
    surplus = [name for name in names if name not in wanted]
    if not is_dry_run:
        for name in surplus:
            with suppress(NotFoundError):
                await editor.remove(name, kind)
    shared = 0
    changed = len(surplus)
    problems = []
    for name, entry in wanted.items():
        record = entry.record
        subject = name.decode().removeprefix("access/").replace("/", " ", 1)
        if None in entry.secrets:
            problems.append((subject, _UNDECRYPTABLE))
        if isinstance(record, AccessKey) and await directory.access_keys.is_root(record.key_id):
            problems.append((subject, _ROOT_KEY))
            continue
        old = await find_record(editor.registers, name, kind)
        shared += _has_same_id(old, record)
        if _localize(editor, entry, old) != old:
            changed += 1
            if not is_dry_run:
                await editor.put(name, kind, partial(_localize, editor, entry))
    return IdentityChanges(len(names), shared, changed, problems)


def _decrypt(vault: Vault, encrypted_untrusted: bytes) -> _PortablePage:
    try:
        plain = _SUITE.decrypt(encrypted_untrusted, _private_key(vault), _PURPOSE)
        page = _decoder.decode(plain)
    except (InvalidTag, ValueError, msgspec.MsgspecError) as error:
        raise ConfigError(
            "these identities were not encrypted for this store, or its master key has been rotated since: run the "
            "command again"
        ) from error
    for entry in page.entries:
        has_its_secrets = len(entry.secrets) == len(_sealed_of(entry.record))
        if not (has_its_secrets and isinstance(entry.record, _KINDS[page.kind])):
            raise ConfigError("the page of identities is malformed")
    return page


def _localize(editor: RecordEditor, entry: _PortableRecord, old: Record | None) -> Record:
    """Returns the record under this store's master key. It reuses the old ciphertexts of unchanged secrets."""
    own = [] if old is None else _sealed_of(old)
    unchanged = {_open(editor.vault, sealed): sealed for sealed in own}
    localized = []
    for foreign, secret in zip(_sealed_of(entry.record), entry.secrets, strict=True):
        if secret is not None:
            localized.append(unchanged.get(secret) or editor.vault.seal(secret, editor.runtime.rng))
        elif own and not isinstance(old, Providers):
            localized.append(own[0])  # it may be the last copy of the secret
        else:
            localized.append(foreign)
    return _with_sealed(entry.record, localized)


def _open(vault: Vault, sealed: bytes) -> KeyPair | None:
    keys = vault.keys  # a node without any master key must fail
    try:
        return keys.unseal(sealed)
    except SealedError:
        return None


def _sealed_of(record: Record) -> list[bytes]:
    """Returns the fields of a record that are encrypted with the master key."""
    match record:
        case AccessKey():
            return [record.sealed]
        case User() if record.password:
            return [record.password]
        case Providers():
            return [
                provider.client_secret for provider in record.providers if provider.client_secret
            ]
    return []


def _with_sealed(record: Record, sealed: Sequence[bytes]) -> Record:
    """Replaces the fields that `_sealed_of` returns."""
    match record:
        case AccessKey():
            return replace(record, sealed=sealed[0])
        case User() if record.password:
            return replace(record, password=sealed[0])
        case Providers():
            secrets = iter(sealed)
            providers = [
                replace(provider, client_secret=next(secrets))
                if provider.client_secret
                else provider
                for provider in record.providers
            ]
            return Providers(tuple(providers))
    return record


def _has_same_id(old: Record | None, new: Record) -> bool:
    match old, new:
        case Account(account_id=old_id), Account(account_id=new_id):
            return old_id == new_id
        case User(user_id=old_id), User(user_id=new_id):
            return old_id == new_id
        case Role(role_id=old_id), Role(role_id=new_id):
            return old_id == new_id
    return False
