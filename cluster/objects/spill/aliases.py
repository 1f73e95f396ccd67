"""Alias registers, which lead from a foreign id to the order key of a version in a spill register (ADR 115).

An alias is written before its version leaves the key's record, and is removed after the version was deleted. So every
spilled version with a foreign id has one, but an alias does not prove that its version exists. The row key says all
that there is to say, and contains the version ballot, so a late write or removal never affects another version.
"""

from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import ClusterError
from cluster.base.ids import RowKey
from cluster.base.supervision import run_for_each
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.metadata.scan import Scanner, Span
from cluster.register.keys import alias_order, alias_row, aliases_of
from cluster.register.mutations import DeleteVersion, PutVersion
from cluster.register.records import Version
from cluster.register.spill import MOST_VERSIONS

# An id has several aliases only if it was imported again after an interrupted deletion.
_PAGE_ROWS = 16
_VALUE = Version(
    version_id=None,
    delete_marker=False,
    version_ballot=BALLOT_ZERO,
    op_hlc=0,
    size=0,
    etag="",
    attributes=b"",
    mtime_ms=0,
)


async def write_version_aliases(
    registers: RegisterClient, ref: RegisterRef, versions: Sequence[Version]
) -> None:
    """Gives those versions of the key `ref` an alias that have a foreign id. Raises ClusterError."""

    async def write(version: Version) -> None:
        await registers.commit(_alias_ref(ref, version), PutVersion(version=_VALUE))

    if foreign := [version for version in versions if version.foreign_id]:
        await run_for_each(foreign, write, MOST_VERSIONS)


async def read_version_aliases(
    registers: RegisterClient, ref: RegisterRef, foreign_id: bytes
) -> list[bytes]:
    """Returns the stored ids that a spilled version with this foreign id may have. Raises UnavailableError."""
    cursor: RowKey | None
    cursor, stop = aliases_of(ref.row, foreign_id)
    version_ids = []
    while cursor is not None and cursor < stop:
        span = Span(start=cursor, stop=stop, bucket_epoch=ref.bucket_epoch, owner=ref.row)
        page, cursor = await Scanner(registers).scan(span, _PAGE_ROWS, only_live=False)
        version_ids += [alias_order(alias.row) + foreign_id for alias in page]
    return version_ids


async def remove_alias(registers: RegisterClient, ref: RegisterRef, deleted: Version) -> None:
    """Removes the alias of a deleted version, if it has one. After a failure, it stays until its bucket is deleted."""
    if deleted.foreign_id:
        with suppress(ClusterError):
            await registers.commit(_alias_ref(ref, deleted), DeleteVersion())


def _alias_ref(ref: RegisterRef, version: Version) -> RegisterRef:
    row = alias_row(ref.row, version.foreign_id, version.order, version.version_ballot)
    return replace(ref, row=row)
