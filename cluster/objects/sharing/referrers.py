"""Adds and removes the referrers of shared bodies, and deletes a body after its last referrer (I26).

Each referrer is a register of its own, so a body can have any number of them, and its users do not contend. The race
between a new referrer and the deletion is decided as in Dekker's algorithm. Each side writes first, and then reads what
the other side writes:

    a new referrer                         the deletion
    1. commits its register                1. marks the body as closing
    2. reads the body                      2. scans the referrers, and stops if it finds one
    3. removes the mark, if there is one   3. closes the body, if it still has that mark

If the scan misses the referrer, the referrer sees the mark, and only one of the two last steps can succeed. Any node
can continue a deletion from the status of the body alone.
"""

from collections.abc import Sequence
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import PreconditionError, UnavailableError
from cluster.base.ids import DataId, RowKey
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.metadata.scan import Scanner, Span
from cluster.register.eras import ANY_EPOCH
from cluster.register.keys import end_of, object_key, owner_row
from cluster.register.mutations import (
    AttributesAre,
    DeleteVersion,
    ETagIn,
    PutVersion,
    SetAttributes,
)
from cluster.register.records import Part, SharedBody, Version
from cluster.register.shared import (
    BodyStatus,
    Referrer,
    decode_body_status,
    decode_referrer,
    index_row,
    referrer_row,
    space_of,
)

_MAX_STEPS = 8  # of one caller, while others keep changing the status of the body


def space_ref(row: RowKey) -> RegisterRef:
    """Returns the address of a register in a space. Spaces have no fences."""
    return RegisterRef(row, ANY_EPOCH)


def body_ref(body: SharedBody) -> RegisterRef:
    """Returns the address of the register that owns the shards of a shared body."""
    return space_ref(body.row)


def put_in_space(
    attributes: msgspec.Struct, *, size: int = 0, etag: str = "", parts: tuple[Part, ...] = ()
) -> PutVersion:
    """Returns the mutation that sets a register of a space. Its `size` counts towards the usage of the space."""
    encoded = msgspec.msgpack.encode(attributes)
    version = Version(
        version_id=None,
        delete_marker=False,
        version_ballot=BALLOT_ZERO,
        op_hlc=0,
        size=size,
        etag=etag,
        attributes=encoded,
        mtime_ms=0,
        parts=parts,
    )
    return PutVersion(version=version)


async def add_referrer(registers: RegisterClient, reference: Part, holder: RegisterRef) -> None:
    """Records that the key of the register `holder` may hold a reference. Raises UnavailableError.

    This alone does not keep the body, unless the body has not been committed yet. See `hold_open`.
    """
    assert reference.shared is not None
    referrer = Referrer(owner_row(holder.row), reserved=0)
    ref = _referrer_ref(reference.shared, reference.data_id)
    await registers.commit(ref, put_in_space(referrer, size=reference.size))


async def hold_open(registers: RegisterClient, body: SharedBody) -> Part | None:
    """Cancels any attempt to close a body, and returns its shards, or None if it is too late. Raises UnavailableError.

    If the caller has added a referrer before, a body that is returned stays until that referrer is removed.
    """
    for _ in range(_MAX_STEPS):
        version = (await registers.read(body_ref(body))).state.live
        if version is None:
            return None
        status = decode_body_status(version.attributes)
        if status.is_closed:
            return None
        if not status.closing:
            return version.parts[0]
        await _change_status(registers, body, version, replace(status, closing=b""))
    raise UnavailableError("a shared body is being deleted")


async def remove_referrer(registers: RegisterClient, body: SharedBody, reference: DataId) -> None:
    """Removes the referrer of a reference that is garbage (I7). Idempotent. Raises UnavailableError."""
    await registers.commit(_referrer_ref(body, reference), DeleteVersion())


async def delete_if_unused(registers: RegisterClient, body: SharedBody, near: bytes = b"") -> bool:
    """Deletes a body if it has no referrers, and returns whether it is gone. Raises UnavailableError.

    `near` is a reference that was just removed. The search begins there, because references are often removed in the
    order of their ids, and the tombstones before it would have to be skipped.
    """
    for _ in range(_MAX_STEPS):
        version = (await registers.read(body_ref(body))).state.live
        if version is None:
            return True
        status = decode_body_status(version.attributes)
        if status.is_closed:
            await _delete_closed(registers, body, status)
            return True
        if await _has_referrers(registers, body, near):
            return False
        # Each pass takes one step. The first sets a random mark. The second, whose scan has followed the mark, closes
        # the body. The third deletes it.
        if status.closing:
            status = replace(status, is_closed=True)
        else:
            status = replace(status, closing=registers.rng.randbytes(16))
        await _change_status(registers, body, version, status)
    raise UnavailableError("a shared body changes faster than it can be deleted")


async def list_referrers(
    registers: RegisterClient, body: SharedBody, limit: int, start: bytes = b""
) -> Sequence[Referrer]:
    """Returns up to `limit` referrers of a body, from the reference id `start` on. Raises QuorumError."""
    stop = end_of(referrer_row(body.row, b""))
    span = Span(
        start=referrer_row(body.row, start), stop=stop, bucket_epoch=ANY_EPOCH, owner=body.row
    )
    rows, _ = await Scanner(registers).scan(span, limit)
    referrers: list[Referrer] = []
    for row in rows:
        state = row.state
        if state is not None:
            referrers += [decode_referrer(version.attributes) for version in state.versions]
    return referrers


async def _has_referrers(registers: RegisterClient, body: SharedBody, near: bytes) -> bool:
    """Returns whether a body has any referrer. It looks behind the reference id `near` first, if there is one."""
    if near and await list_referrers(registers, body, 1, near):
        return True
    return bool(await list_referrers(registers, body, 1))


async def _change_status(
    registers: RegisterClient, body: SharedBody, as_read: Version, new: BodyStatus
) -> None:
    """Replaces the status of a body, unless it has changed since it was read. The caller must read it again."""
    ballot = as_read.version_ballot
    change = SetAttributes(version_ballot=ballot, attributes=msgspec.msgpack.encode(new))
    unchanged = AttributesAre(version_ballot=ballot, attributes=as_read.attributes)
    with suppress(PreconditionError):
        await registers.commit(body_ref(body), change, expect=(unchanged,))


async def _delete_closed(registers: RegisterClient, body: SharedBody, status: BodyStatus) -> None:
    """Deletes the index entry of a closed body, and then its register, which makes its shards garbage."""
    entry = space_ref(index_row(space_of(body.row), status.sha256))
    with suppress(PreconditionError):  # the entry is gone, or names another body
        await registers.commit(entry, DeleteVersion(), expect=(ETagIn(etags=(entry_etag(body),)),))
    await registers.commit(body_ref(body), DeleteVersion())


def entry_etag(body: SharedBody) -> str:
    """Returns the ETag of an index entry that names this body."""
    return object_key(body.row).hex()


def _referrer_ref(body: SharedBody, reference: DataId) -> RegisterRef:
    return space_ref(referrer_row(body.row, reference))
