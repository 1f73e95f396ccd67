"""The stored records of accounts, users, access keys and policies (docs/formats/access.md), and their registers."""

import base64
import hmac
import re
from typing import TypeVar

import msgspec

from cluster.base.errors import ClusterError, ConfigError
from cluster.base.ids import DEFAULT_ACCOUNT

_MAGIC = b"SCAC"
_VERSION = 1
MAX_DOCUMENT = 20_480  # maximum bytes of a policy, as for bucket policies in AWS
MAX_POLICIES = 16  # per user
# These are never stored. The S3 front end defines their documents.
BUILT_IN_POLICIES = frozenset({"readonly", "readwrite"})

ROOT = b"root-key"  # holds the encrypted root key pair, in the format of `AccessKey.sealed`
USERS, KEYS, POLICIES = b"access/user/", b"access/key/", b"access/policy/"
ACCOUNTS = b"access/account/"
_NAME = re.compile(r"[A-Za-z0-9._+=@-]{1,64}")
_KEY_ID = re.compile(r"SK[A-Z2-7]{18}")

R = TypeVar("R", bound="Record")


class RecordError(ClusterError):
    """A register's content is not a valid record."""


class _Record(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    pass


class Account(_Record, frozen=True, tag="account"):
    """An account, which owns users and buckets. DEFAULT_ACCOUNT always exists, and has no record."""

    name: str
    created_ms: int
    account_id: bytes  # random, so that a reused name denotes a different account


class User(_Record, frozen=True, tag="user"):
    """A user, who may hold access keys. `user_id` is random, so that a reused name denotes a different user."""

    name: str
    user_id: bytes
    disabled: bool
    policies: tuple[str, ...]  # sorted names
    created_ms: int
    account: str = DEFAULT_ACCOUNT
    account_id: bytes = b""  # empty for DEFAULT_ACCOUNT


class AccessKey(_Record, frozen=True, tag="key"):
    """An access key of a user. Its secret is encrypted with the master key (see cluster.state.secrets)."""

    key_id: str
    sealed: bytes
    user: str
    user_id: bytes
    disabled: bool
    created_ms: int


class Policy(_Record, frozen=True, tag="policy"):
    """A named policy document, which is opaque to the cluster layer."""

    name: str
    document: str


Record = Account | User | AccessKey | Policy
_decoder: msgspec.msgpack.Decoder[Record] = msgspec.msgpack.Decoder(Record)
_PREFIXES: dict[type[Record], bytes] = {
    Account: ACCOUNTS, User: USERS, AccessKey: KEYS, Policy: POLICIES,
}  # fmt: skip


def account_name(name: str) -> bytes:
    """Returns the register name of an account."""
    return ACCOUNTS + name.encode()


def user_name(name: str) -> bytes:
    """Returns the register name of a user."""
    return USERS + name.encode()


def key_name(key_id: str) -> bytes:
    """Returns the register name of an access key."""
    return KEYS + key_id.encode()


def policy_name(name: str) -> bytes:
    """Returns the register name of a policy."""
    return POLICIES + name.encode()


def document_name(record: Record) -> bytes:
    """Returns the register name of a record."""
    own = record.key_id if isinstance(record, AccessKey) else record.name
    return _PREFIXES[type(record)] + own.encode()


def is_name(text: str) -> bool:
    """Returns whether the text is a valid name for a user, a policy or an account."""
    return _NAME.fullmatch(text) is not None


def check_name(what: str, name: str) -> str:
    """Returns the name of a user, policy or account unchanged. Raises ConfigError if it is invalid."""
    if not is_name(name):
        raise ConfigError(f"{what} {name!r}: a name must be 1 to 64 letters, digits and ._+=@-")
    return name


def check_account_name(name: str) -> str:
    """Returns the name of a new account unchanged. Raises ConfigError if it is invalid or all digits."""
    if name.isdecimal():
        raise ConfigError(
            f"account {name!r}: a name needs at least one letter, because in policies a number means the account {DEFAULT_ACCOUNT}"
        )
    return check_name("account", name)


def is_key_id(text: str) -> bool:
    """Returns whether the text has the format of a user's access key id. Other ids are never looked up."""
    return _KEY_ID.fullmatch(text) is not None


def tag_key_id(key_id: str, master_key: bytes) -> str:
    """Replaces the last 8 characters of a key id with a MAC of the others (HMAC-SHA256, truncated to 40 bits).

    This lets a node distinguish forged ids from issued ones without a read. The tag only gives a lookup priority during
    a flood of forged ids, and is not used for authentication.
    """
    stem = key_id[:-8]
    tag = hmac.digest(master_key, b"access key id " + stem.encode(), "sha256")
    return stem + base64.b32encode(tag[:5]).decode()


def encode_record(record: Record) -> bytes:
    """Encodes a record for its register."""
    return _MAGIC + bytes([_VERSION]) + msgspec.msgpack.encode(record)


def decode_record(name: bytes, data: bytes, kind: type[R]) -> R:
    """Decodes the content of the register `name`. Raises RecordError unless it is that register's valid record."""
    if data[: len(_MAGIC)] != _MAGIC:
        raise RecordError(f"{name.decode()} is not a record of users, keys or policies")
    version = data[len(_MAGIC) : len(_MAGIC) + 1]
    if version != bytes([_VERSION]):
        raise RecordError(
            f"{name.decode()} has format {version.hex() or 'missing'}, which this program does not know"
        )
    try:
        record = _decoder.decode(data[len(_MAGIC) + 1 :])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise RecordError(f"{name.decode()} cannot be read: {error}") from error
    if not isinstance(record, kind) or document_name(record) != name:
        raise RecordError(f"{name.decode()} holds the record of another register")
    return record
