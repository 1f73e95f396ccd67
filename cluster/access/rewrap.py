"""Encrypts again, with the current master key, the secrets of all records that the previous one has encrypted."""

from contextlib import suppress

from cluster.access.directory import Directory
from cluster.access.editor import RecordEditor, rewrap_record
from cluster.access.records import RECORD_PREFIXES, Record, record_type
from cluster.access.registers import find_record, list_names
from cluster.base.errors import ClusterError, NotFoundError, UnavailableError
from cluster.base.meters import CounterMeter
from cluster.base.supervision import run_for_each

_AT_ONCE = 8
_REWRAPPED = CounterMeter(
    "rewrapped_records_total",
    "Records whose secrets a rotation has encrypted with a new master key.",
)


async def rewrap_records(directory: Directory) -> None:
    """Rewraps the root key pair and all other records. It is idempotent.

    Raises ClusterError. If records fail, it first rewraps the others, and the error names one of them.
    """
    problems: list[str] = []

    async def rewrap(name: bytes) -> None:
        try:
            await _rewrap(directory.editor, name)
        except ClusterError as error:
            problems.append(f"{name.decode(errors='replace')}: {error}")

    await directory.access_keys.rewrap_root()
    for prefix in RECORD_PREFIXES.values():
        names = await list_names(directory.editor.registers, prefix)
        await run_for_each(names, rewrap, _AT_ONCE)
    if problems:
        raise UnavailableError(
            f"{min(problems)} (records that were not rewrapped: {len(problems)})"
        )


async def _rewrap(editor: RecordEditor, name: bytes) -> None:
    """Writes a record again if it holds a secret that the previous master key has encrypted."""
    kind: type[Record] = record_type(name)
    stored = await find_record(editor.registers, name, kind)
    if stored is not None and rewrap_record(stored, editor.vault, editor.runtime.rng) != stored:
        with suppress(NotFoundError):
            await editor.change(name, kind, lambda record: record)  # every write rewraps
            _REWRAPPED.add()
