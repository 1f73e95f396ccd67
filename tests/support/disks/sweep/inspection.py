"""Checks on the disks of a stopped store whether it has repaired a fault, regardless of its status."""

import contextlib
import re
import reprlib
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import apsw

from cluster.base.ids import NO_DATA_ID
from cluster.engine.index.sqlite import INDEX_FILE, Index
from cluster.engine.local.index_damage.former_indexes import find_former_indexes
from cluster.engine.local.index_damage.pages.detachments import DETACHMENTS, decode_detachments
from tests.support.disks.disk import Disk
from tests.support.e2e.live_index import read_live_index

# Pages that have been cut out of a tree are never used again (ADR 84).
_HARMLESS = re.compile(
    r"ok|\*\*\* in database main \*\*\*|Page \d+: never used|wrong # of entries in index (gone|outbox)"
)
_MAX_SHARDS = 10_000  # more than any specimen has
# What all drives of a partition have in common.
_SHARED = {
    "live rows": "SELECT row, bytes FROM head WHERE flags & 2",
    "shards": "SELECT data_id, owner FROM shard WHERE data_id NOT IN (SELECT data_id FROM garbage)",
    "uploads": "SELECT row FROM upload",
    "totals": "SELECT objects, versions, uploads, bytes FROM usage WHERE objects",
    "fences": "SELECT * FROM fence WHERE dead",
}


def find_damage(disk: Disk) -> Iterator[str]:
    """Yields the errors of reading all files of a disk, other than those of the index."""
    for path in disk.path.rglob("*"):
        if path.is_file() and not path.name.startswith(INDEX_FILE):
            try:
                path.read_bytes()
            except OSError as error:
                yield f"{path.name}: {error}"


def compare_indexes(drive: Path, intact: Path) -> Iterator[str]:
    """Yields what is wrong with the index of a drive, and what it lacks of that of another drive."""
    wanted = _read_index(intact)
    try:
        found = _read_index(drive)
    except (apsw.Error, OSError) as error:
        yield f"the index cannot be read: {error!r}"
        return
    yield from (text for (text,) in found["integrity"])
    del wanted["integrity"]
    for name, rows in wanted.items():
        if lacking := rows - found[name]:
            yield f"the index lacks the {name} {reprlib.repr(lacking)}, and has {reprlib.repr(found[name] - rows)}"


def has_caught_up(drive: Path, intact: Path) -> bool:
    """Compares copies of two indexes that are in use. It may return False because a copy is torn."""
    with tempfile.TemporaryDirectory() as directory, contextlib.suppress(apsw.Error, OSError):
        copies = Path(directory, "drive"), Path(directory, "intact")
        for source, copy in zip((drive, intact), copies, strict=True):
            copy.mkdir()
            for name in INDEX_FILE, f"{INDEX_FILE}-wal":
                shutil.copy(_find_index(source) / name, copy)
        return not any(compare_indexes(*copies))
    return False


def keeps_pages(drive: Path) -> bool:
    """Returns whether a drive in use has yet to release pages that it has cut out, or an index that it has replaced."""
    detached = read_live_index(drive, lambda index: decode_detachments(index.value(DETACHMENTS)))
    return bool(detached or find_former_indexes(drive))


def list_intact_shards(drive: Path) -> set[tuple[bytes, int]]:
    """Returns the data id and the position of each intact shard that has a row. The drive may be in use."""
    checked = read_live_index(
        drive, lambda index: index.check_shards(NO_DATA_ID, None, _MAX_SHARDS)
    )
    return {(shard.data_id, shard.position) for shard, is_intact in checked if is_intact}


def _find_index(drive: Path) -> Path:
    return (drive / INDEX_FILE).resolve().parent


def _read_index(drive: Path) -> dict[str, set[tuple[object, ...]]]:
    with contextlib.closing(Index(_find_index(drive), writable=True)) as index:
        query = index._db.execute
        found = {name: set(query(sql)) for name, sql in _SHARED.items()}
        report = "\n".join(text for (text,) in query("PRAGMA integrity_check(100000)"))
        found["integrity"] = {
            (line,) for line in report.splitlines() if not _HARMLESS.fullmatch(line)
        }
        bodies = dict(query("SELECT id, data FROM body"))
        found["inline bodies"] = {
            (row, bodies.get(int.from_bytes(packed[-8:])))
            for row, packed in query("SELECT row, bodies FROM head WHERE length(bodies)")
        }
        hollow = {
            data_id
            for data_id, body in query("SELECT data_id, body FROM shard WHERE body")
            if body not in bodies
        }
        found["shards"] = {row for row in found["shards"] if row[0] not in hollow}
        return found
