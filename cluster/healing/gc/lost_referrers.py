"""Restores the referrers of shared bodies, before garbage collection resumes after a forced recovery.

A forced recovery may undo the write of a referrer, but keep the version that was written after it. The body of that
version would then be deleted with its other referrers.
"""

from functools import partial

from cluster.base.errors import StaleBucketError, UnavailableError
from cluster.base.ids import NO_DATA_ID, RowKey
from cluster.healing.references import read_open_parts, read_parts
from cluster.healing.row_repair import for_each
from cluster.healing.settings import healing_ref
from cluster.metadata.register_client import RegisterClient
from cluster.metadata.scan import Scanner, Span
from cluster.objects.model import BucketSummary
from cluster.objects.sharing.referrers import add_referrer, hold_open
from cluster.register.eras import ANY_EPOCH
from cluster.register.keys import object_row, parts_span
from cluster.register.records import KeyState

_PAGE_ROWS = 256
_AT_ONCE = 32


async def restore_referrers(registers: RegisterClient, bucket: BucketSummary) -> None:
    """Writes the referrer of every reference in a bucket again. Raises UnavailableError; it can then be repeated."""
    stop = parts_span(bucket.bucket_id)[0]  # the part rows follow the object rows
    cursor: RowKey | None = object_row(bucket.bucket_id, b"")
    while cursor is not None:
        span = Span(start=cursor, stop=stop, bucket_epoch=ANY_EPOCH)
        try:
            rows, cursor = await Scanner(registers).scan(span, _PAGE_ROWS, only_live=False)
        except StaleBucketError:  # the bucket has been deleted
            return
        keys = [row.row for row in rows if row.state and _may_have_references(row.state)]
        failures = await for_each(keys, _AT_ONCE, partial(_restore_key, registers))
        if failures:
            raise UnavailableError(f"the shared data of bucket {bucket.name} cannot be checked")


def _may_have_references(state: KeyState) -> bool:
    """Returns whether a key has parts: in its record, in an open upload, or in the registers of older versions."""
    return bool(state.names_data or state.uploads or state.has_other_registers)


async def _restore_key(registers: RegisterClient, row: RowKey) -> None:
    """Writes the referrer of each of a key's references, and cancels any deletion of their bodies that has begun."""
    ref = healing_ref(row)
    # Open uploads are read first, so that the parts of one that is completed meanwhile are found in its version.
    parts = await read_open_parts(registers, ref, (await registers.read(ref)).state)
    # The search for an id that no body has reads all versions.
    parts += await read_parts(registers, ref, (await registers.read(ref)).state, {NO_DATA_ID})
    for part in parts:
        if part.shared is not None:
            await add_referrer(registers, part, ref)
            await hold_open(registers, part.shared)
