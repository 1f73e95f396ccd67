"""The records of accounts, users, access keys and policies, and the names of their registers. Pure.

Format: docs/formats/access.md.
"""

import base64
import hmac
import re
from typing import TypeVar

import msgspec

from cluster.base.errors import ClusterError, ConfigError
from cluster.base.ids import DEFAULT_ACCOUNT

_MAGIC = b"SCAC"
_VERSION = 1
MAX_DOCUMENT = 20_480  # bytes of a policy; a bucket policy of AWS may be as long
MAX_POLICIES = 16  # of one user
BUILT_IN_POLICIES = frozenset(
    {"readonly", "readwrite"}
)  # never stored; the front end has their documents

ROOT = b"root-key"  # holds only the sealed root key pair, in the form of `AccessKey.sealed`
USERS, KEYS, POLICIES = b"access/user/", b"access/key/", b"access/policy/"
ACCOUNTS = b"access/account/"
_NAME = re.compile(r"[A-Za-z0-9._+=@-]{1,64}")
_KEY_ID = re.compile(r"SK[A-Z2-7]{18}")

R = TypeVar("R", bound="Record")


class RecordError(ClusterError):
    """A register holds bytes that are no record known to this program."""


class _Record(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    pass


class Account(_Record, frozen=True, tag="account"):
    """An account, to which users and buckets belong. DEFAULT_ACCOUNT has no record: it is always there."""

    name: str
    created_ms: int
    account_id: bytes  # new at every creation, so that a name used again is another account


class User(_Record, frozen=True, tag="user"):
    """A user, who may hold access keys.

    `user_id` is new at every creation, so that a name used again is another user.
    """

    name: str
    user_id: bytes
    disabled: bool
    policies: tuple[str, ...]  # names, in order
    created_ms: int
    account: str = DEFAULT_ACCOUNT
    account_id: bytes = b""  # empty for DEFAULT_ACCOUNT


class AccessKey(_Record, frozen=True, tag="key"):
    """An access key of a user. Its secret is sealed with the cluster's key (cluster.state.secrets)."""

    key_id: str
    sealed: bytes
    user: str
    user_id: bytes
    disabled: bool
    created_ms: int


class Policy(_Record, frozen=True, tag="policy"):
    """A document that says what is allowed. The cluster stores it without reading it."""

    name: str
    document: str


Record = Account | User | AccessKey | Policy
_decoder: msgspec.msgpack.Decoder[Record] = msgspec.msgpack.Decoder(Record)
_PREFIXES: dict[type[Record], bytes] = {
    Account: ACCOUNTS, User: USERS, AccessKey: KEYS, Policy: POLICIES,
}  # fmt: skip


def account_name(name: str) -> bytes:
    """Names the register of an account."""
    return ACCOUNTS + name.encode()


def user_name(name: str) -> bytes:
    """Names the register of a user."""
    return USERS + name.encode()


def key_name(key_id: str) -> bytes:
    """Names the register of an access key."""
    return KEYS + key_id.encode()


def policy_name(name: str) -> bytes:
    """Names the register of a policy."""
    return POLICIES + name.encode()


def document_name(record: Record) -> bytes:
    """Names the register of a record."""
    own = record.key_id if isinstance(record, AccessKey) else record.name
    return _PREFIXES[type(record)] + own.encode()


def is_name(text: str) -> bool:
    """Whether a text can be the name of a user, a policy or an account."""
    return _NAME.fullmatch(text) is not None


def check_name(what: str, name: str) -> str:
    """Returns the name of a user, policy or account unchanged. Raises ConfigError for one that cannot be used."""
    if not is_name(name):
        raise ConfigError(f"{what} {name!r}: 1 to 64 letters, digits and ._+=@-")
    return name


def check_account_name(name: str) -> str:
    """Returns the name of a new account unchanged. Raises ConfigError for one that cannot be used."""
    if name.isdecimal():
        raise ConfigError(
            f"account {name!r}: at least one letter; policies that name a number mean the account {DEFAULT_ACCOUNT}"
        )
    return check_name("account", name)


def is_key_id(text: str) -> bool:
    """Decides whether a text can be a user's access key. No register is read for others."""
    return _KEY_ID.fullmatch(text) is not None


def tag_key_id(key_id: str, master_key: bytes) -> str:
    """Replaces the last 8 characters of a key id by a MAC of the others (HMAC-SHA256, truncated to 40 bits).

    A node can thus tell a made-up id from one that the cluster has issued, without a read. The tag gives a lookup
    priority during a flood of made-up ids; it authenticates nobody.
    """
    stem = key_id[:-8]
    tag = hmac.digest(master_key, b"access key id " + stem.encode(), "sha256")
    return stem + base64.b32encode(tag[:5]).decode()


def encode_record(record: Record) -> bytes:
    """Encodes a record for its register."""
    return _MAGIC + bytes([_VERSION]) + msgspec.msgpack.encode(record)


def decode_record(name: bytes, data: bytes, kind: type[R]) -> R:
    """Decodes the record of the register of that name. Raises RecordError on anything else."""
    if data[: len(_MAGIC)] != _MAGIC:
        raise RecordError(f"{name.decode()} is no record of users, keys or policies")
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
