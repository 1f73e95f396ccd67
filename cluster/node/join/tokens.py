"""Creates and verifies the join tokens that an operator copies to a new node. Pure: `now_ms` is passed in.

    "storectl-" ‖ base64url(version(1) ‖ cluster(16) ‖ CA fingerprint(32) ‖ id(8) ‖ expiry, ms(8) ‖ uses(2) ‖ MAC(16))

The MAC key is derived from the master key and the layout's `token_salt`, so every member can create and verify tokens
without storing them. Removing a node changes the salt, which revokes all tokens. Only the uses and the maker of a token
are stored (see cluster.node.join.token_uses).
"""

import base64
import binascii
import hmac
import struct
from collections.abc import Sequence
from typing import Final

import attrs
import msgspec
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from cluster.base.ids import ClusterId

PREFIX: Final = "storectl-"
MAX_USES: Final = 1000
_VERSION: Final = 1
_FIELDS = struct.Struct(">B16s32s8sQH")
_MAC_BYTES = 16


class TokenError(Exception):
    """The token is invalid. The message says why, and what to do."""


@attrs.frozen(kw_only=True)
class Token:
    """A join token, which admits `uses` new nodes until it expires."""

    cluster: ClusterId
    authority: bytes  # SHA-256 of the CA certificate, by which the join client verifies the seed
    token_id: bytes
    expires_ms: int
    uses: int
    mac: bytes = attrs.field(default=b"", repr=False)


class TokenUse(msgspec.Struct, frozen=True, array_like=True):
    """The nodes that have joined with one token."""

    token_id: bytes
    expires_ms: int
    keys: tuple[bytes, ...]  # key fingerprints, since an attacker could match a 32-bit node id
    maker: str = ""  # the token of a session with which it ends


def sign_token(token: Token, master_key: bytes, salt: bytes) -> Token:
    """Adds the MAC to a token."""
    assert len(token.authority) == 32
    assert len(token.token_id) == 8
    assert 1 <= token.uses <= MAX_USES
    return attrs.evolve(token, mac=_mac(token, master_key, salt))


def encode_token(token: Token) -> str:
    """Encodes a token as one word that people can copy."""
    data = _pack(token) + token.mac
    return PREFIX + base64.urlsafe_b64encode(data).decode().rstrip("=")


def decode_token(text_untrusted: str) -> Token:
    """Decodes a token without verifying it (see `check_token`). Raises TokenError if it is malformed."""
    word = text_untrusted.strip()
    if not word.startswith(PREFIX):
        raise TokenError(
            "this is not a join token: make one with `storectl node token` on a node of the cluster"
        )
    body = word.removeprefix(PREFIX)
    try:
        data = base64.b64decode(body, altchars=b"-_", padded=False, ignorechars=b"")
    except (binascii.Error, ValueError) as error:
        raise TokenError("the join token is damaged: copy all of it") from error
    if len(data) != _FIELDS.size + _MAC_BYTES:
        raise TokenError("the join token is damaged: copy all of it")
    version, cluster, authority, token_id, expires_ms, uses = _FIELDS.unpack(data[: _FIELDS.size])
    if version != _VERSION:
        raise TokenError("the join token was made by another version of storectl")
    return Token(
        cluster=ClusterId(cluster),
        authority=authority,
        token_id=token_id,
        expires_ms=expires_ms,
        uses=uses,
        mac=data[_FIELDS.size :],
    )


def check_token(
    token_untrusted: Token, cluster: ClusterId, master_key: bytes, salt: bytes, now_ms: int
) -> None:
    """Raises TokenError unless this cluster has made the token and it has not expired."""
    if token_untrusted.cluster != cluster or not hmac.compare_digest(
        token_untrusted.mac, _mac(token_untrusted, master_key, salt)
    ):
        raise TokenError(
            "the token was not made by this cluster, or the removal of a node has revoked it: make one with "
            "`storectl node token` on one of its nodes"
        )
    if now_ms >= token_untrusted.expires_ms:
        raise TokenError("the token has expired: make another with `storectl node token`")


def use_for(
    token: Token, key: bytes, uses: Sequence[TokenUse], now_ms: int
) -> tuple[TokenUse, ...]:
    """Returns `uses` with this key's use of the token added, and expired tokens dropped. Idempotent.

    Raises TokenError if the token is used up.
    """
    keys = next((use.keys for use in uses if use.token_id == token.token_id), ())
    if key in keys:
        return tuple(uses)
    if len(keys) >= token.uses:
        raise TokenError("the token is used up: make another with `storectl node token`")
    fresh = TokenUse(token.token_id, token.expires_ms, (key,))
    return merge_uses([use for use in uses if use.expires_ms > now_ms], [fresh])


def merge_uses(uses: Sequence[TokenUse], more: Sequence[TokenUse]) -> tuple[TokenUse, ...]:
    """Returns the union of two lists of token uses."""
    merged = {use.token_id: use for use in uses}
    for use in more:
        before = merged.get(use.token_id, use)
        keys = tuple(dict.fromkeys((*before.keys, *use.keys)))
        merged[use.token_id] = TokenUse(use.token_id, use.expires_ms, keys, before.maker)
    return tuple(merged.values())


def _pack(token: Token) -> bytes:
    return _FIELDS.pack(
        _VERSION, token.cluster, token.authority, token.token_id, token.expires_ms, token.uses
    )


def _mac(token: Token, master_key: bytes, salt: bytes) -> bytes:
    key = HKDF(
        algorithm=hashes.SHA256(), length=32, salt=token.cluster + salt, info=b"storectl join token"
    ).derive(master_key)
    return hmac.digest(key, _pack(token), "sha256")[:_MAC_BYTES]
