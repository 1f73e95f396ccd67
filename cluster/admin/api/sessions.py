"""Messages about the caller's own credentials, and about admin tokens."""

from typing import Annotated

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse, Name
from cluster.admin.api.iam import AccessKeyInfo, Expiry, NewKeyPair

DEFAULT_TOKEN_SECONDS = 365 * 86400


class ChangeOwnPassword(AdminRequest[None], frozen=True):
    """Changes the caller's password. All sessions that came from the old one end, including the caller's."""

    route = "POST /own/password"
    unlogged = frozenset({"old_password", "password"})
    old_password: Name
    password: Name


class ListOwnAccessKeys(AdminRequest[list[AccessKeyInfo]], frozen=True):
    """Lists the access keys of the caller's user."""

    route = "GET /own/keys"


class CreateOwnAccessKey(AdminRequest[NewKeyPair], frozen=True):
    """Creates an access key for the caller's user. `policy` is a document that narrows the user's permissions.

    A credential that is itself narrowed, or that is a token or an expiring key, is refused.
    """

    route = "POST /own/key/create"
    unlogged = frozenset({"policy"})
    expires_ms: Expiry | None = None
    policy: str = ""


class RemoveOwnAccessKey(AdminRequest[None], frozen=True):
    """Removes an access key of the caller's user."""

    route = "POST /own/key/remove"
    key: Name


class AdminTokenInfo(AdminResponse, frozen=True):
    """An admin token, without its secret. It has at most the permissions of `user`; null is the root key pair."""

    id: str
    label: str
    user: str | None
    created_ms: int
    expires_ms: int
    is_valid: bool  # false once it has expired, or its user, password or access key has changed


class NewAdminToken(AdminResponse, frozen=True):
    """A new admin token. `token` is the secret for the header `Authorization: Bearer`."""

    id: str
    token: str
    expires_ms: int


class ListTokens(AdminRequest[list[AdminTokenInfo]], frozen=True):
    """Lists the admin tokens of all users."""

    route = "GET /tokens"


class CreateToken(AdminRequest[NewAdminToken], frozen=True):
    """Creates a bearer token that has those of the caller's permissions that `actions` or `policy` allow.

    A local operator and the root key may name a user, whose permissions the token then has instead.
    """

    route = "POST /token/create"
    unlogged = frozenset({"policy"})
    label: Annotated[str, msgspec.Meta(min_length=1, max_length=64)]
    actions: tuple[Name, ...] = ()
    policy: str = ""
    seconds: Annotated[int, msgspec.Meta(ge=1, le=100 * 365 * 86400)] = DEFAULT_TOKEN_SECONDS
    user: str = ""


class RevokeToken(AdminRequest[None], frozen=True):
    """Makes all nodes refuse an admin token, and removes it from the list."""

    route = "POST /token/revoke"
    id: Name
