"""Defines the messages between a new node and a seed: a request and its reply, repeated while that is "wait". Pure."""

from typing import Final

import msgspec

PROTOCOL: Final = 1
MAX_DRIVES: Final = 1024
_MAX_TEXT: Final = 255


class JoinError(Exception):
    """The node cannot join. The message says why, and what to do."""


class _JoinMessage(
    msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=True
):
    pass


class JoinRequest(_JoinMessage, frozen=True):
    """A node asks to join. A second request with the same key comes from the same node."""

    protocol: int
    token: str
    signing_request: bytes  # for its certificate, DER
    address: str  # where peers reach it, host:port
    machine: str  # nodes that name one machine are lost together
    drives: tuple[bytes, ...]  # ids of its drives, which hold nothing yet
    now_ms: int  # its clock
    name: str = ""  # the setting node.name


class JoinPending(_JoinMessage, frozen=True):
    """The seed knows the node, but the cluster is not formed yet. The node asks again soon."""

    reason: str


class JoinRefused(_JoinMessage, frozen=True):
    """The node cannot join. `reason` says what to change."""

    reason: str


class JoinAccepted(_JoinMessage, frozen=True):
    """The node is a member, and gets what every member has."""

    node: int
    certificate: bytes  # PEM
    authority: bytes  # the cluster's authority: its certificate, PEM
    authority_key: bytes  # and its private key, PEM: every member signs certificates
    master_key: bytes  # opens the access keys that registers hold
    layout: bytes  # in its stored form


JoinReply = JoinPending | JoinRefused | JoinAccepted

_REQUEST = msgspec.msgpack.Decoder(JoinRequest)
_REPLY = msgspec.msgpack.Decoder(JoinReply)


def encode_join_message(message: JoinRequest | JoinReply) -> bytes:
    """Encodes a message."""
    return msgspec.msgpack.encode(message)


def decode_request(data_untrusted: bytes) -> JoinRequest:
    """Decodes a request, and checks the lengths of its fields. Raises JoinError."""
    try:
        request = _REQUEST.decode(data_untrusted)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise JoinError("the seed does not understand this version of storectl") from error
    if request.protocol != PROTOCOL:
        raise JoinError(
            f"the seed speaks version {PROTOCOL} of the joining protocol and this node {request.protocol}: "
            "install the same version of storectl on both"
        )
    texts = (request.token, request.address, request.machine, request.name)
    drives = request.drives
    if len(drives) > MAX_DRIVES or any(len(text) > _MAX_TEXT for text in texts):
        raise JoinError("the request to join is too long")
    if len(set(drives)) != len(drives) or any(len(drive) != 16 for drive in drives):
        raise JoinError("the request to join names drives that cannot be")
    return request


def decode_reply(data_untrusted: bytes) -> JoinReply:
    """Decodes the seed's reply. Raises JoinError."""
    try:
        reply: JoinReply = _REPLY.decode(data_untrusted)
        return reply
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise JoinError(
            "the seed runs another version of storectl: install the same on both"
        ) from error
