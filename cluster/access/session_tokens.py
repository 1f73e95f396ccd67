"""Encodes sessions, the one kind of temporary credential, as encrypted tokens (ADR 40, docs/formats/access.md).

A session is not stored. Its token says where its permissions come from, and every process that has the master key can
read it. The session's secret key is derived from the token, so a token alone authenticates nobody.
"""

import base64
import binascii
import hmac
from random import Random
from typing import Literal

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

MAX_TOKEN_LENGTH = 8192  # characters; a request head has 16 KiB
_VERSION = b"\x01"
_SALT_BYTES = 16
_NONCE = bytes(12)  # each token has a key of its own, so their number is not limited

type Claims = tuple[tuple[str, tuple[str, ...]], ...]
# A sign-in lasts until it is signed out, and a token while it is listed. A derived session has no record of its own.
type SessionKind = Literal["sign-in", "token", "derived"]


class _Part(msgspec.Struct, frozen=True, array_like=True):
    pass


class RootOrigin(_Part, frozen=True, tag="root"):
    """The root key pair, identified by a hash."""

    fingerprint: bytes


class KeyOrigin(_Part, frozen=True, tag="key"):
    """An access key, with the generations that it and its user had."""

    key_id: str
    generation: bytes
    user_generation: bytes


class UserOrigin(_Part, frozen=True, tag="user"):
    """A user, with its generation. `password` is a hash of the stored password if the user has signed in with it."""

    name: str
    user_id: bytes
    generation: bytes
    password: bytes | None


class WebOrigin(_Part, frozen=True, tag="web"):
    """A web identity, with the generation of its provider and the names of the policies that its claims gave it."""

    provider: str
    generation: bytes
    subject: str
    policies: tuple[str, ...]
    claims: Claims


class Assumption(_Part, frozen=True):
    """The facts of the request that has assumed a role, with which that decision can be made again."""

    external_id: str
    remote: str
    is_secure: bool
    time_ms: int


class RoleOrigin(_Part, frozen=True, tag="role"):
    """A role with its generation, the name that the caller gave to the session, and the origin of that caller."""

    name: str
    role_id: bytes
    generation: bytes
    session_name: str
    source: Origin
    assumption: Assumption | None = None


type Origin = RootOrigin | KeyOrigin | UserOrigin | WebOrigin | RoleOrigin


class Session(_Part, frozen=True, kw_only=True):
    """The content of a session token.

    Attributes:
        session_id: The access key id of the session.
        kind: How the session was issued.
        origin: Whose permissions the session has. It ends when the origin changes.
        expires_ms: The end of the session by the wall clock.
        limits: Policy documents, each of which must allow a request.
        token_id: The admin token that this session is or was derived from, if any.
        outage_actions: The admin actions that a node allows if it can neither read nor remember the origin.
        maker: The origin of the caller who has made the session for another user. The session also ends with that
            origin.
    """

    session_id: str
    kind: SessionKind
    origin: Origin
    expires_ms: int
    limits: tuple[str, ...] = ()
    token_id: str = ""
    outage_actions: tuple[str, ...] = ()
    maker: Origin | None = None


_decoder = msgspec.msgpack.Decoder(Session)


def is_revocable(origin: Origin) -> bool:
    """Returns whether the store learns of it when the credential behind an origin is revoked.

    It does not for an ID token, nor for the password of a person whose directory does not show when that was set.
    """
    if isinstance(origin, UserOrigin):
        return origin.password != b""
    return not isinstance(origin, WebOrigin)


def draw_session_id(expires_ms: int, rng: Random) -> str:
    """Returns the id of a new session: 20 characters, of which 50 bits are random. Ids sort by their expiry."""
    return first_session_id(expires_ms) + base64.b32hexencode(rng.randbytes(10)).decode()[:10]


def first_session_id(expires_ms: int) -> str:
    """Returns the common beginning of the ids of all sessions that expire in this second."""
    return "ST" + base64.b32hexencode((expires_ms // 1000).to_bytes(5, "big")).decode()


def seal_session(session: Session, master_key: bytes, rng: Random) -> str:
    """Returns the token of a session, in the URL-safe alphabet of Base64."""
    salt = rng.randbytes(_SALT_BYTES)
    sealed = _cipher(master_key, salt).encrypt(_NONCE, msgspec.msgpack.encode(session), _VERSION)
    return _text(_VERSION + salt + sealed)


def open_session(token: str, master_key: bytes) -> Session | None:
    """Returns the session of a token, or None unless the token is exactly one that was made with this master key."""
    if len(token) > MAX_TOKEN_LENGTH or not token.isascii():
        return None
    try:
        data = base64.urlsafe_b64decode(token + "==")
        version = data[:1]
        salt = data[1 : 1 + _SALT_BYTES]
        sealed = data[1 + _SALT_BYTES :]
        session = _decoder.decode(_cipher(master_key, salt).decrypt(_NONCE, sealed, version))
    except binascii.Error, InvalidTag, msgspec.MsgspecError:
        return None
    # Base64 decoding is lenient, so several strings could otherwise stand for one token.
    return session if _text(data) == token else None


def session_secret(token: str, master_key: bytes) -> str:
    """Returns the secret key that belongs to a valid token: 40 characters, as in AWS."""
    return _text(hmac.digest(master_key, b"session secret " + token.encode(), "sha256")[:30])


def _cipher(master_key: bytes, salt: bytes) -> AESGCM:
    """Returns the cipher of one token, whose key is derived from the master key and the token's salt."""
    return AESGCM(hmac.digest(master_key, b"session token " + salt, "sha256"))


def _text(data: bytes) -> str:
    """Returns URL-safe Base64 without padding."""
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
