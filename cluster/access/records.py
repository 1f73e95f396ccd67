"""The stored records of identities and their permissions (docs/formats/access.md), and their registers."""

import base64
import hashlib
import hmac
import re
from collections.abc import Iterable
from typing import Literal, cast

import msgspec

from cluster.base.errors import ClusterError, ConfigError
from cluster.base.ids import DEFAULT_ACCOUNT
from cluster.state.secrets import ACCESS_KEY_PATTERN

_MAGIC = b"SCAC"
_VERSION = 1
MAX_DOCUMENT = 20_480  # maximum bytes of a policy, as for bucket policies in AWS
MAX_POLICIES = 16  # per user, group or role
MAX_GROUPS = 16  # per user
# These are never stored. The S3 front end defines their documents.
BUILT_IN_POLICIES = frozenset({"consoleAdmin", "readonly", "readwrite", "writeonly"})

ROOT = b"root-key"  # holds the encrypted root key pair, in the format of `AccessKey.sealed`
USERS = b"access/user/"
KEYS = b"access/key/"
POLICIES = b"access/policy/"
ACCOUNTS = b"access/account/"
GROUPS = b"access/group/"
ROLES = b"access/role/"
TOKENS = b"access/token/"
SIGN_OUTS = b"access/sign-out/"
PROVIDERS = b"access/providers"
REGISTRIES = b"access/registry/"
LDAP_GRANTS = b"access/ldap-grants"
LDAP_LINKS = b"access/ldap-link/"
_NAME = re.compile(r"[A-Za-z0-9._+=@-]{1,64}")
_KEY_ID = re.compile(ACCESS_KEY_PATTERN)


class RecordError(ClusterError):
    """A register's content is not a valid record."""


class _Record(msgspec.Struct, frozen=True, array_like=True):
    pass


class Details(_Record, frozen=True):
    """What describes a user, a group, a role or a policy. It has no effect on permissions."""

    path: str = "/"
    description: str = ""
    tags: tuple[tuple[str, str], ...] = ()  # sorted


NO_DETAILS = Details()
type InlinePolicies = tuple[tuple[str, str], ...]  # names with their documents, sorted


class Account(_Record, frozen=True, tag="account"):
    """An account, which owns users and buckets. DEFAULT_ACCOUNT always exists, and has no record."""

    name: str
    created_ms: int
    account_id: bytes  # random, so that a reused name denotes a different account


class LdapGroup(_Record, frozen=True):
    """A group of the LDAP directory. `entry_id` outlasts a change of its distinguished name, and is never reused."""

    entry_id: str
    dn: str  # normalized


class LdapPerson(_Record, frozen=True, kw_only=True):
    """What the LDAP directory last said of a person. Only an active person has access."""

    entry_id: str
    dn: str  # normalized, unless that would name another entry
    username: str  # with which it signs in
    groups: tuple[LdapGroup, ...]  # including those that contain them, sorted by id
    # When the password was set, in the directory's own format. It is empty if that is unknown.
    password_set: str
    state: Literal["active", "disabled", "left", "unresolved"]
    since_ms: int = 0  # when it got this state


class User(_Record, frozen=True, tag="user"):
    """A user, who may hold access keys. `user_id` is random, so that a reused name denotes a different user."""

    name: str
    user_id: bytes
    disabled: bool
    policies: tuple[str, ...]  # sorted names
    created_ms: int
    account: str = DEFAULT_ACCOUNT
    account_id: bytes = b""  # empty for DEFAULT_ACCOUNT
    groups: tuple[str, ...] = ()  # sorted names
    password: bytes = b""  # its hash, encrypted like the secret of a key; empty if there is none
    generation: bytes = b""  # drawn at random to end the user's sessions
    inline_policies: InlinePolicies = ()
    details: Details = NO_DETAILS
    ldap: LdapPerson | None = None  # the person for whom the user stands


class UserGroup(_Record, frozen=True, tag="group"):
    """A group, whose policies apply to its members, but only deny while it is disabled. Users list their groups."""

    name: str
    disabled: bool
    policies: tuple[str, ...]  # sorted names
    created_ms: int
    inline_policies: InlinePolicies = ()
    details: Details = NO_DETAILS


class Role(_Record, frozen=True, kw_only=True, tag="role"):
    """A principal without credentials. Those whom its trust policy names can get sessions with its policies."""

    name: str
    role_id: bytes  # random, so that a reused name denotes a different role
    generation: bytes  # random; drawn again when the trust policy changes, which ends all sessions
    account: str
    account_id: bytes
    created_ms: int
    trust_policy: str
    trusted_ids: tuple[tuple[str, str, str], ...]  # the account, name and id of each principal
    max_session_seconds: int
    policies: tuple[str, ...] = ()  # sorted names
    inline_policies: InlinePolicies = ()
    details: Details = NO_DETAILS


class AccessKey(_Record, frozen=True, tag="key"):
    """An access key of a user. Its secret is encrypted with the master key (see cluster.state.secrets)."""

    key_id: str
    sealed: bytes
    user: str
    user_id: bytes
    disabled: bool
    created_ms: int
    expires_ms: int | None = None
    policy: str = ""  # a document that narrows the user's permissions
    generation: bytes = b""  # random; drawn again to end the sessions that came from this key


class Policy(_Record, frozen=True, tag="policy"):
    """A named policy document, which is opaque to the cluster layer."""

    name: str
    document: str
    version: int = 1  # counts the documents that it has had
    details: Details = NO_DETAILS


class AdminToken(_Record, frozen=True, tag="token"):
    """An admin token, without its secret. The token is valid only while this record exists."""

    token_id: str
    label: str
    user: str  # empty for the root key pair
    created_ms: int
    expires_ms: int
    session: str  # its session token, which is no credential without its secret


class SignOut(_Record, frozen=True, tag="sign-out"):
    """The marker that a session has been ended before its expiry."""

    session_id: str


class ClaimRule(_Record, frozen=True):
    """Grants a policy to a web identity if each of these claims has a value that matches its pattern."""

    policy: str
    claims: tuple[tuple[str, str], ...]


class Provider(_Record, frozen=True, kw_only=True):
    """An OpenID Connect provider. cluster.admin.api.providers.ProviderSettings describes the fields."""

    name: str
    generation: bytes  # random; drawn again at every change, which ends the provider's sessions
    issuer: str
    audiences: tuple[str, ...]
    rules: tuple[ClaimRule, ...]
    policy_claim: str
    claims: tuple[str, ...]
    account: str
    account_id: bytes
    client_id: str
    client_secret: bytes  # encrypted like the secret of a key; empty for a public client
    scopes: tuple[str, ...]
    label: str
    ca_certificates: str
    keys: str
    allow_http: bool
    tags: tuple[tuple[str, str], ...] = ()  # sorted


class Providers(_Record, frozen=True, tag="providers"):
    """All OpenID Connect providers. They share one register, so that an unknown issuer causes no read."""

    providers: tuple[Provider, ...] = ()  # sorted by name


class LdapLink(_Record, frozen=True, tag="ldap-link"):
    """Leads from a person's entry to its user, whatever the person is called now. See `link_digest`."""

    digest: str
    user: str


class LdapGrant(_Record, frozen=True):
    """The policies of a group of the LDAP directory."""

    group: LdapGroup
    policies: tuple[str, ...]  # sorted names
    is_missing: bool = False  # the directory no longer has the group


class LdapGrants(_Record, frozen=True, tag="ldap-grants"):
    """The account of the directory's people, and the policies of its groups. Without it, none of them has access."""

    account: str
    grants: tuple[LdapGrant, ...] = ()  # sorted by distinguished name

    def policies_of(self, person: LdapPerson) -> set[str]:
        """Returns the names of the policies that a person has through its groups."""
        ids = {group.entry_id for group in person.groups}
        grants = [grant for grant in self.grants if grant.group.entry_id in ids]
        return {name for grant in grants for name in grant.policies}

    def denying_policies_of(self, person: LdapPerson) -> set[str]:
        """Returns the policies of former groups that had the name of one of a person's. Only their Denies apply."""
        ids = {group.dn: group.entry_id for group in person.groups}
        namesakes = [grant for grant in self.grants if grant.group.dn in ids]
        former = [grant for grant in namesakes if grant.group.entry_id != ids[grant.group.dn]]
        return {name for grant in former for name in grant.policies}


class StoredEntry(_Record, frozen=True):
    """An entry of a registry. See cluster.access.registries."""

    name: str
    settings: bytes  # MessagePack, which only the extension understands
    secret: bytes  # encrypted like the secret of a key; empty if there is none
    holders: tuple[str, ...]  # sorted


class RegistryEntries(_Record, frozen=True, tag="registry"):
    """All entries of one kind, such as "remote". They share one register, so that an unknown name causes no read."""

    kind: str
    entries: tuple[StoredEntry, ...] = ()  # sorted by name


Record = (
    Account
    | User
    | UserGroup
    | Role
    | AccessKey
    | Policy
    | AdminToken
    | SignOut
    | Providers
    | RegistryEntries
    | LdapLink
    | LdapGrants
)
_decoder: msgspec.msgpack.Decoder[Record] = msgspec.msgpack.Decoder(Record)
RECORD_PREFIXES: dict[type[Record], bytes] = {
    Account: ACCOUNTS,
    User: USERS,
    UserGroup: GROUPS,
    Role: ROLES,
    AccessKey: KEYS,
    Policy: POLICIES,
    AdminToken: TOKENS,
    SignOut: SIGN_OUTS,
    Providers: PROVIDERS,
    RegistryEntries: REGISTRIES,
    LdapLink: LDAP_LINKS,
    LdapGrants: LDAP_GRANTS,
}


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


def group_name(name: str) -> bytes:
    """Returns the register name of a group."""
    return GROUPS + name.encode()


def role_name(name: str) -> bytes:
    """Returns the register name of a role."""
    return ROLES + name.encode()


def register_of[R: Record](kind: type[R], name: str) -> bytes:
    """Returns the register name of a record of this type."""
    return RECORD_PREFIXES[cast("type[Record]", kind)] + name.encode()


def link_digest(entry_id: str) -> str:
    """Returns the end of the register name of a person's LdapLink."""
    return hashlib.sha256(entry_id.encode()).hexdigest()[:32]


def link_name(entry_id: str) -> bytes:
    """Returns the register name of a person's LdapLink."""
    return LDAP_LINKS + link_digest(entry_id).encode()


def document_name(record: Record) -> bytes:
    """Returns the register name of a record. If there can be several of its type, it ends with the first field."""
    prefix = RECORD_PREFIXES[type(record)]
    if isinstance(record, Providers | LdapGrants):
        return prefix
    identifier: str = getattr(record, record.__struct_fields__[0])
    return prefix + identifier.encode()


def record_type(name: bytes) -> type[Record]:
    """Returns the type of the record that a register other than ROOT holds."""
    return next(kind for kind, prefix in RECORD_PREFIXES.items() if name.startswith(prefix))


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
            f"account {name!r}: a name needs at least one letter, because in policies a number means "
            f"the account {DEFAULT_ACCOUNT}"
        )
    return check_name("account", name)


def is_key_id(text: str) -> bool:
    """Returns whether the text can be the id of a user's access key. Other ids are never looked up."""
    return _KEY_ID.fullmatch(text) is not None


def check_given_key(key_id: str, secret: str) -> None:
    """Raises ConfigError unless an access key can have this id and this secret. The minimum lengths are MinIO's."""
    if not is_key_id(key_id):
        raise ConfigError(
            f"access key {key_id!r}: an id must be 3 to 128 ASCII characters, without spaces and commas"
        )
    if not (8 <= len(secret) <= 256 and secret.isprintable()):
        raise ConfigError(f"access key {key_id}: a secret must be 8 to 256 printable characters")


def check_policy_size(name: str, document: str) -> str:
    """Returns a policy document unchanged. Raises ConfigError if it exceeds MAX_DOCUMENT bytes."""
    if len(document.encode()) > MAX_DOCUMENT:
        raise ConfigError(f"policy {name}: more than {MAX_DOCUMENT} bytes")
    return document


def sorted_names(names: Iterable[str], what: str, most: int) -> tuple[str, ...]:
    """Returns the distinct names in order. Raises ConfigError if there are more than `most` of `what`."""
    distinct = tuple(sorted(set(names)))
    if len(distinct) > most:
        raise ConfigError(f"at most {most} {what}")
    return distinct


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


def decode_record[R: Record](name: bytes, data: bytes, kind: type[R]) -> R:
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
