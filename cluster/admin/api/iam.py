"""Messages about users, access keys, policies and encryption keys. A secret is returned only when it is created."""

from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, UnsetType

from cluster.admin.api.base import AdminRequest, AdminResponse, Name
from cluster.admin.api.buckets import QuotaUsage
from cluster.admin.api.details import EntityDetails

LAST_EXPIRY_MS = 253_402_300_799_000  # the end of the year 9999
Expiry = Annotated[int, msgspec.Meta(ge=1, le=LAST_EXPIRY_MS)]


class UserInfo(QuotaUsage, frozen=True):
    """A user. Its quota covers the buckets that it has created."""

    user: str
    id: str  # the value of aws:userid in policies
    account: str
    disabled: bool
    policies: tuple[str, ...]
    created_ms: int
    groups: tuple[str, ...]
    has_password: bool
    inline_policies: tuple[str, ...] = ()
    details: EntityDetails = msgspec.field(default_factory=EntityDetails)


class ListUsers(AdminRequest[list[UserInfo]], frozen=True):
    """Lists the users of all accounts, or only the named one if it exists."""

    route = "GET /users"
    user: str | UnsetType = UNSET


class AddUser(AdminRequest[None], frozen=True):
    """Creates a user with these policies, by default in the root account."""

    route = "POST /user/add"
    user: Name
    policies: tuple[Name, ...] = ()
    account: str = ""
    details: EntityDetails | UnsetType = UNSET


class RemoveUser(AdminRequest[None], frozen=True):
    """Removes a user with its access keys and its quota. Its buckets and objects are kept."""

    route = "POST /user/remove"
    user: Name


class DisableUser(AdminRequest[None], frozen=True):
    """Makes all nodes refuse the access keys and the password of a user, and ends its sessions."""

    route = "POST /user/disable"
    user: Name


class EnableUser(AdminRequest[None], frozen=True):
    """Makes all nodes accept the access keys of a user again."""

    route = "POST /user/enable"
    user: Name


class SetPassword(AdminRequest[None], frozen=True):
    """Sets the password with which a user signs in, or removes it with null. The user's sign-ins end."""

    route = "POST /user/password"
    unlogged = frozenset({"password"})
    user: Name
    password: str | None


class AttachPolicy(AdminRequest[None], frozen=True):
    """Attaches a policy to a user."""

    route = "POST /user/attach"
    user: Name
    policy: Name


class DetachPolicy(AdminRequest[None], frozen=True):
    """Detaches a policy from a user."""

    route = "POST /user/detach"
    user: Name
    policy: Name


class AccessKeyInfo(AdminResponse, frozen=True):
    """An access key, without its secret."""

    access_key: str
    user: str
    disabled: bool
    needs_rotation: bool  # its secret was encrypted with a master key that has been lost
    created_ms: int
    expires_ms: int | None
    is_expired: bool
    policy: str | None  # the document that narrows the user's permissions
    is_user_disabled: bool = False  # the key is refused as long as that is so


class NewKeyPair(AdminResponse, frozen=True):
    """An access key with its new secret."""

    access_key: str
    secret_key: str


class NewRootKeyPair(NewKeyPair, frozen=True):
    """The new root key pair."""

    was_given: bool  # the node was started with another pair in its environment
    is_in_file: bool = True  # false if a key server protects the store


class ListAccessKeys(AdminRequest[list[AccessKeyInfo]], frozen=True):
    """Lists the access keys of all users, or only the named key if it exists. The root key is not among them."""

    route = "GET /keys"
    key: str | UnsetType = UNSET


class CreateAccessKey(AdminRequest[NewKeyPair], frozen=True):
    """Creates an access key for a user. An id or a secret that is not given is drawn at random.

    `policy` is a document that narrows the user's permissions.
    """

    route = "POST /key/create"
    unlogged = frozenset({"secret_key", "policy"})
    user: Name
    access_key: str = ""
    secret_key: str = ""
    expires_ms: Expiry | None = None
    policy: str = ""


class LimitAccessKey(AdminRequest[None], frozen=True):
    """Replaces both the expiry and the narrowing policy of an access key. What is not given is removed.

    Any change ends the sessions, tokens and share links that the key has made.
    """

    route = "POST /key/limit"
    unlogged = frozenset({"policy"})
    key: Name
    expires_ms: Expiry | None = None
    policy: str = ""


class RotateAccessKey(AdminRequest[NewKeyPair], frozen=True):
    """Gives an access key a new secret, by default a random one."""

    route = "POST /key/rotate"
    unlogged = frozenset({"secret_key"})
    key: Name
    secret_key: str = ""


class RotateRootKey(AdminRequest[NewRootKeyPair], frozen=True):
    """Replaces the root key pair with a random one, or if `configured` with the one that the node was started with."""

    route = "POST /key/rotate-root"
    audience = "root"
    configured: bool | UnsetType = UNSET


class RemoveAccessKey(AdminRequest[None], frozen=True):
    """Removes an access key."""

    route = "POST /key/remove"
    key: Name


class DisableAccessKey(AdminRequest[None], frozen=True):
    """Makes all nodes refuse an access key."""

    route = "POST /key/disable"
    key: Name


class EnableAccessKey(AdminRequest[None], frozen=True):
    """Makes all nodes accept an access key again."""

    route = "POST /key/enable"
    key: Name


class CompareSecret(AdminRequest[bool], frozen=True):
    """Returns whether an access key, a user's password or a provider's client secret has this value.

    `storectl apply` uses it to leave unchanged secrets alone. It changes nothing, and is a POST only to keep the secret
    out of the URL. Its attempts are not limited, so allow it only to those who may also set the secrets.
    """

    route = "POST /secret/compare"
    is_read_only = True
    unlogged = frozenset({"secret"})
    kind: Literal["key", "password", "provider"]
    name: Name
    secret: str


class ReplaceMasterKey(AdminRequest[NewKeyPair | None], frozen=True):
    """Replaces a lost master key, and returns the new root key pair. Returns null if the key is not lost."""

    route = "POST /master-key/replace"
    audience = "local"  # without the master key, no credential can be verified


class PolicyInfo(AdminResponse, frozen=True):
    """A policy, without its document."""

    policy: str
    built_in: bool
    details: EntityDetails = msgspec.field(default_factory=EntityDetails)


class PolicyText(AdminResponse, frozen=True):
    """The JSON document of a policy."""

    document: str


class PolicyWarnings(AdminResponse, frozen=True):
    """The actions in a stored policy that match no action of this version."""

    without_effect: list[str]


class ListPolicies(AdminRequest[list[PolicyInfo]], frozen=True):
    """Lists all policies, including the built-in ones."""

    route = "GET /policies"


class GetPolicy(AdminRequest[PolicyText], frozen=True):
    """Returns the document of a policy."""

    route = "GET /policy"
    policy: Name


class SetPolicy(AdminRequest[PolicyWarnings], frozen=True):
    """Validates a policy document, and creates or replaces the policy.

    With `exists`, it only replaces (true) or only creates (false).
    """

    route = "POST /policy/set"
    unlogged = frozenset({"document"})
    policy: Name
    document: Name
    exists: bool | UnsetType = UNSET
    details: EntityDetails | UnsetType = UNSET


class RemovePolicy(AdminRequest[None], frozen=True):
    """Removes a policy that is not attached to any user, group, role or provider."""

    route = "POST /policy/remove"
    policy: Name


class EncryptionKeyInfo(AdminResponse, frozen=True):
    """A named key-encryption key (SSE-KMS)."""

    encryption_key: str
    disabled: bool
    secrets: int  # one, plus one for each rotation of this key or of the master key
    created_ms: int
    delete_ms: int | None = None  # when it will be deleted, if that is scheduled


class ListEncryptionKeys(AdminRequest[list[EncryptionKeyInfo]], frozen=True):
    """Lists the named encryption keys."""

    route = "GET /encryption-keys"


class CreateEncryptionKey(AdminRequest[None], frozen=True):
    """Creates an encryption key, whose name clients use as the KMS key id."""

    route = "POST /encryption-key/create"
    name: Name


class RotateEncryptionKey(AdminRequest[None], frozen=True):
    """Gives an encryption key a new secret for new objects. Existing objects stay readable."""

    route = "POST /encryption-key/rotate"
    name: Name


class DisableEncryptionKey(AdminRequest[None], frozen=True):
    """Makes all nodes refuse to read or write objects with an encryption key."""

    route = "POST /encryption-key/disable"
    name: Name


class ScheduleEncryptionKeyDeletion(AdminRequest[int], frozen=True):
    """Disables an encryption key, and deletes it after 7 to 30 days. Returns that time, in ms since 1970."""

    route = "POST /encryption-key/schedule-deletion"
    denied_with = frozenset({"admin:DisableEncryptionKey"})
    name: Name
    days: int = 30


class CancelEncryptionKeyDeletion(AdminRequest[None], frozen=True):
    """Keeps an encryption key whose deletion is scheduled. It stays disabled."""

    route = "POST /encryption-key/cancel-deletion"
    name: Name


class EnableEncryptionKey(AdminRequest[None], frozen=True):
    """Enables an encryption key again."""

    route = "POST /encryption-key/enable"
    name: Name
