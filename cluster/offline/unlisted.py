"""Finds the data of objects whose records are lost, from the keys that shard files name. All I/O blocks.

A file does not say whether its body is a whole object or a part, whether it is encrypted, or whether it was deleted.
"""

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path

import apsw
import attrs

from cluster.base.ids import DataId
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.shards.files import SET_ASIDE, read_shard_identity
from cluster.erasure.shard_format import ShardFormatError, ShardHeader
from cluster.offline.drives import OfflineDrives

_NAME = re.compile(r"([0-9a-f]{32})\.\d+")
_TABLES = """
CREATE TABLE listed(data_id PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE found(data_id PRIMARY KEY, owner, path) WITHOUT ROWID;
BEGIN"""
# A body needs no further look if it is listed, or if one of its files has already named its key.
_IS_KNOWN = "SELECT 1 FROM listed WHERE data_id=?1 UNION SELECT 1 FROM found WHERE data_id=?1 AND owner NOT NULL"
# A key comes after those that it is a prefix of, which may need its name for a directory.
_IN_ORDER = (
    "SELECT path, count(*) OVER (PARTITION BY owner) FROM found ORDER BY owner DESC, data_id"
)


@attrs.frozen
class UnlistedBody:
    """A body that has shard files. `is_alone` says that no other unlisted body has the same key."""

    header: ShardHeader
    payload_bytes: int
    is_alone: bool


def find_unlisted(
    offline: OfflineDrives, listed: Iterable[DataId]
) -> Iterator[UnlistedBody | None]:
    """Yields the bodies other than `listed`, with None for each whose files all lack their header or their footer.

    The ids are sorted in a temporary database, so that the memory does not grow with them. Raises OSError.
    """

    def identify(path: Path) -> tuple[ShardHeader, int] | None:
        """Returns the header of a shard file and the size of its payload, or None if they are unreadable."""
        with suppress(ShardFormatError, OSError):
            return read_shard_identity(path, offline.origin, FileOps())
        return None

    try:
        with closing(apsw.Connection("", vfs="unix")) as db:
            db.execute(_TABLES)
            db.executemany("INSERT OR IGNORE INTO listed VALUES (?)", zip(listed))
            for data_id, path in _list_files([drive.path for drive in offline.drives]):
                if not db.execute(_IS_KNOWN, (data_id,)).fetchall():
                    identity = identify(path)
                    owner = identity[0].owner if identity else None
                    db.execute(
                        "INSERT OR REPLACE INTO found VALUES (?,?,?)", (data_id, owner, bytes(path))
                    )
            for name, bodies_of_key in db.execute(_IN_ORDER):
                identity = identify(Path(os.fsdecode(name)))
                yield UnlistedBody(*identity, is_alone=bodies_of_key == 1) if identity else None
    except apsw.Error as error:
        raise OSError(f"a temporary file failed ({error}); TMPDIR chooses its directory") from error


def _list_files(roots: Sequence[Path]) -> Iterator[tuple[bytes, Path]]:
    """Yields the data id and the path of each shard file of these drives, including those that were set aside."""
    for top in (root / name for root in roots for name in ("shards", SET_ASIDE)):
        for directory, _, names in os.walk(top):  # noqa: FS001 - salvage takes what is readable
            for match in filter(None, map(_NAME.fullmatch, names)):
                yield bytes.fromhex(match[1]), Path(directory, match[0])
