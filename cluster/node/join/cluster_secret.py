"""The secret that identical nodes share, and the exchange in which a new node asks a seed about its state (ADR 44).

    query = "storectl-seed/1" ‖ nonce(12) ‖ AES-GCM(no plaintext, associated data "storectl-seed/1")
    reply = nonce(12) ‖ AES-GCM(SeedState, associated data query), or nothing if the query cannot be verified

A node that has lost volumes exchanges a MemberQuery and a MemberReply in the same way, under "storectl-member/1".

The key is derived from the secret with HKDF-SHA256. A reply is bound to its query, so it cannot be replayed. Pure.
"""

from random import Random
from typing import Final, Literal

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from cluster.base.errors import ConfigError
from cluster.base.ids import NodeId
from cluster.node.join.messages import JoinError
from cluster.node.join.tokens import TokenError, decode_token
from cluster.state.secrets import identify_key

QUERY_PREFIX: Final = b"storectl-seed/1"
MEMBER_QUERY_PREFIX: Final = b"storectl-member/1"
_NONCE_BYTES = 12
# The recipient of a query can test guesses offline, so a secret must be random. These limits catch the obvious cases.
_MIN_LENGTH = 32
_MIN_DISTINCT = 8


class SeedState(msgspec.Struct, frozen=True, kw_only=True):
    """What a seed says about itself."""

    stage: Literal["new", "forming", "member"]
    key: bytes = b""  # the fingerprint of a new node's key, by which nodes are told apart
    seeds: bytes = b""  # the digest of its list of seeds, unless it is a member
    token: str = ""  # a join token for one node, unless it is new


class MemberQuery(msgspec.Struct, frozen=True, array_like=True):
    """What a node that has lost volumes still knows about itself (ADR 112)."""

    name: str
    cluster: bytes = b""
    node: NodeId | None = None
    wants_authority: bool = False


class MemberReply(msgspec.Struct, frozen=True, array_like=True):
    """What a member knows about the sender of a MemberQuery."""

    epoch: int
    layout: bytes  # serialized
    running: tuple[NodeId, ...]  # the members with that name or id that answer at their addresses
    lost_quorum: str  # why no node can join now
    refusal: str  # why the sender is not the node that it has named
    # The certificate and the key (PEM) of the current authority, and during a rotation those of the next one.
    authorities: tuple[tuple[bytes, bytes], ...] = ()


_STATE = msgspec.msgpack.Decoder(SeedState)
_MEMBER_QUERY = msgspec.msgpack.Decoder(MemberQuery)
_MEMBER_REPLY = msgspec.msgpack.Decoder(MemberReply)


class ClusterSecret:
    """The key that is derived from the shared secret."""

    def __init__(self, text: str) -> None:
        """Raises ConfigError if the secret is weak."""
        if len(text) < _MIN_LENGTH or len(set(text)) < _MIN_DISTINCT:
            raise ConfigError(
                f"the cluster secret is too weak: it needs at least {_MIN_LENGTH} random characters, because it "
                "admits a node to all data. Make one with `openssl rand -hex 32`"
            )
        derivation = HKDF(algorithm=hashes.SHA256(), length=32, salt=None, info=QUERY_PREFIX)
        key = derivation.derive(text.encode(errors="surrogateescape"))
        self._cipher = AESGCM(key)
        self.id = identify_key(key)  # the name by which the layout revokes the secret

    def make_query(self, rng: Random) -> bytes:
        """Returns a query that differs from all earlier ones."""
        return QUERY_PREFIX + self._encrypt(b"", QUERY_PREFIX, rng)

    def make_reply(self, query_untrusted: bytes, state: SeedState, rng: Random) -> bytes:
        """Returns the reply to a query, which is empty if the query was made with another secret."""
        if self._decrypt(query_untrusted.removeprefix(QUERY_PREFIX), QUERY_PREFIX) is None:
            return b""
        return self._encrypt(msgspec.msgpack.encode(state), query_untrusted, rng)

    def read_reply(self, query: bytes, reply_untrusted: bytes) -> SeedState:
        """Verifies and decodes the reply to `query`. Raises JoinError."""
        plain = self._decrypt(reply_untrusted, query)
        if plain is None:
            raise JoinError(
                "it has another cluster secret, or none, or `storectl node revoke` has revoked it: give all nodes the "
                "same valid one"
            )
        try:
            state = _STATE.decode(plain)
            if state.stage != "new":
                decode_token(state.token)
        except (msgspec.DecodeError, TokenError) as error:
            raise JoinError("it runs another version of storectl") from error
        return state

    def make_member_query(self, query: MemberQuery, rng: Random) -> bytes:
        """Returns a message that differs from all earlier ones."""
        return MEMBER_QUERY_PREFIX + self._encrypt(
            msgspec.msgpack.encode(query), MEMBER_QUERY_PREFIX, rng
        )

    def read_member_query(self, message_untrusted: bytes) -> MemberQuery | None:
        """Returns the query in a message, or None if that cannot be verified."""
        return self._decode(
            message_untrusted.removeprefix(MEMBER_QUERY_PREFIX), MEMBER_QUERY_PREFIX, _MEMBER_QUERY
        )

    def make_member_reply(self, message: bytes, reply: MemberReply, rng: Random) -> bytes:
        """Encrypts the reply to a verified message."""
        return self._encrypt(msgspec.msgpack.encode(reply), message, rng)

    def read_member_reply(self, message: bytes, reply_untrusted: bytes) -> MemberReply | None:
        """Returns the reply to a message, or None if it cannot be verified."""
        return self._decode(reply_untrusted, message, _MEMBER_REPLY)

    def _decode[T](
        self, data: bytes, associated: bytes, decoder: msgspec.msgpack.Decoder[T]
    ) -> T | None:
        """Decrypts and decodes a message, or returns None if it is forged or malformed."""
        try:
            return decoder.decode(self._decrypt(data, associated) or b"")
        except msgspec.DecodeError, UnicodeDecodeError:
            return None

    def _encrypt(self, plain: bytes, associated: bytes, rng: Random) -> bytes:
        nonce = rng.randbytes(_NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, plain, associated)

    def _decrypt(self, data: bytes, associated: bytes) -> bytes | None:
        try:
            return self._cipher.decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], associated)
        except InvalidTag, ValueError:
            return None
