"""Why S3 changes an object, as the change feed reports it to subscribers (ADR 45)."""

import enum
from functools import partial

import msgspec

from cluster.objects.model import Cause, Version
from s3.objects.imports import Origin
from s3.objects.metadata import size_of
from s3.request import S3Request


class CauseName(enum.StrEnum):
    """The names of causes. They are stored in subscriptions and queues, so they must never change."""

    PUT = "put"
    POST = "post"  # a browser's form
    COPY = "copy"
    MULTIPART = "multipart"
    DELETE = "delete"
    PUT_TAGS = "put-tags"
    DELETE_TAGS = "delete-tags"
    ACL = "acl"
    RETENTION = "retention"
    LEGAL_HOLD = "legal-hold"
    REPLICATED = "replicated"  # the version has recorded that a destination has it
    REPLICATION_FAILED = "replication-failed"
    EXPIRY = "expiry"
    TRANSITION = "transition"
    RESTORE_REQUESTED = "restore-requested"
    RESTORED = "restored"
    RESTORE_EXPIRED = "restore-expired"
    REPLICA = "replica"
    GET = "get"  # this and the following are reads
    HEAD = "head"
    GET_ATTRIBUTES = "get-attributes"
    GET_RETENTION = "get-retention"
    GET_LEGAL_HOLD = "get-legal-hold"


class ChangeDetails(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The `details` of a change. The fields about the request are empty if the store itself made the change."""

    size: int = 0  # bytes of the object as clients see it, also if it is encrypted
    account: str = ""  # of the caller; empty for an anonymous one
    user: str = ""  # empty for the account's root user
    remote: str = ""  # the client's address
    request_id: str = ""


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(ChangeDetails)


def caused_by(name: CauseName, request: S3Request | None = None) -> Cause:
    """Returns the cause of a write that a request makes, or that the store makes by itself."""
    return Cause(name, partial(_describe, request))


def caused_by_write(name: CauseName, request: S3Request, origin: Origin | None) -> Cause:
    """Like `caused_by`, for a new version. A replica has the cause REPLICA, so that it is not sent on."""
    is_replica = origin is not None and origin.imported.is_replica
    return caused_by(CauseName.REPLICA if is_replica else name, request)


def _describe(request: S3Request | None, version: Version) -> bytes:
    size = 0 if version.delete_marker else size_of(version)
    if request is None:
        return _encoder.encode(ChangeDetails(size))
    caller = request.identity
    return _encoder.encode(
        ChangeDetails(size, caller.owner, caller.user, request.head.remote, request.request_id)
    )


def decode_details(details: bytes) -> ChangeDetails:
    """Decodes the `details` of a change."""
    return _decoder.decode(details) if details else ChangeDetails()
