"""Small files with a checksum, in which a drive notes what no index can tell if it is lost or stale. All block."""

from contextlib import suppress
from pathlib import Path

import crc32c

from cluster.engine.index.sqlite import INDEX_FILE
from cluster.state.durable_files import write_private

COMMIT_NOTE = f"{INDEX_FILE}-commit"  # an external index that lacks this commit was rolled back
LAYOUT_NOTE = f"{INDEX_FILE}-layout"  # lets a node without any index find its peers


def read_note(root: Path, name: str) -> bytes:
    """Returns a note, which is empty if it is absent or damaged."""
    with suppress(OSError):
        data = (root / name).read_bytes()
        if data[:4] == _checksum(data[4:]):
            return data[4:]
    return b""


def write_note(root: Path, name: str, content: bytes) -> None:
    """Replaces a note atomically and durably. Raises OSError."""
    write_private(root / name, _checksum(content) + content)


def _checksum(content: bytes) -> bytes:
    return crc32c.crc32c(content).to_bytes(4, "big")
