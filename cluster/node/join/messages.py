"""The join protocol: one request from a new node and one reply from a seed, repeated while it is JoinPending. Pure."""

from typing import Final

import msgspec

from cluster.base.ids import NodeId
from cluster.layout.levels import FIRST_LEVEL

PROTOCOL: Final = 1
MAX_DRIVES: Final = 1024
_MAX_TEXT: Final = 255


class JoinError(Exception):
    """The node cannot join. The message says why, and what to do."""


class _JoinMessage(msgspec.Struct, frozen=True, array_like=True, tag=True):
    pass


class JoinRequest(_JoinMessage, frozen=True):
    """A request to join. Requests with the same key come from the same node."""

    protocol: int
    token: str
    signing_request: bytes  # for its certificate, DER
    address: str  # where peers reach it, host:port
    machine: str  # the failure domain: nodes of one machine fail together
    drives: tuple[bytes, ...]  # ids of its drives, which hold nothing yet
    now_ms: int  # its clock
    name: str = ""  # the setting node.name
    version: str = ""  # of its storectl
    supported_level: int = FIRST_LEVEL  # the highest feature level of that version
    zone: str = ""  # an older seed ignores it, and the node then publishes it after its start
    predecessor: NodeId | None = None  # the member whose place it takes


class JoinPending(_JoinMessage, frozen=True):
    """The reply if the node cannot be admitted yet, for example during bootstrap. The node retries soon."""

    reason: str


class JoinRefused(_JoinMessage, frozen=True):
    """The node cannot join. `reason` says what to change."""

    reason: str


class JoinAccepted(_JoinMessage, frozen=True):
    """The reply to an admitted node, with the secrets that every member holds."""

    node: int
    certificate: bytes  # PEM
    authority: bytes  # the CA certificate, PEM
    authority_key: bytes  # the CA's private key, PEM; every member can sign certificates
    master_key: bytes  # decrypts the secrets that are stored in registers; empty with a key server
    layout: bytes  # serialized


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
    texts = (
        request.token,
        request.address,
        request.machine,
        request.name,
        request.version,
        request.zone,
    )
    drives = request.drives
    if len(drives) > MAX_DRIVES or any(len(text) > _MAX_TEXT for text in texts):
        raise JoinError("the request to join is too long")
    if len(set(drives)) != len(drives) or any(len(drive) != 16 for drive in drives):
        raise JoinError("the request to join has invalid drive ids")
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
