"""The scrubber's verification of a journal. All calls block."""

from pathlib import Path

import attrs

from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE, JournalReader
from cluster.engine.local.index_damage.journal.writer import Journal
from cluster.engine.local.medium import is_medium_error
from cluster.engine.local.scrub.direct_file import DIFFERS, PIECE_BYTES, Damage


@attrs.define
class JournalScrub:
    """One pass after the other over the journal of the drive at `root`. After a restart, the pass begins again."""

    _root: Path
    _journal: Journal
    _files: FileOps
    _salt: bytes = b""
    _offset: int = 0
    _stop: int = 0

    def step(self) -> tuple[int, Damage | None]:
        """Reads some frames from the disk. Returns their size, which is 0 after the pass, and any damage.

        A damaged journal is rewritten from the index. Raises OSError.
        """
        if not self._offset:  # a pass covers the file as it is at its start
            self._salt, self._stop = self._journal.extent
        start = self._offset
        self._offset = 0
        if start >= self._stop:
            return 0, None
        stop_or_damage = self._verify(start)
        if self._journal.extent[0] != self._salt:
            return 0, None  # it has just been rewritten
        if not isinstance(stop_or_damage, int):
            self._journal.is_suspect = True
            return 0, stop_or_damage
        self._offset = stop_or_damage
        return stop_or_damage - start, None

    def _verify(self, start: int) -> int | Damage:
        """Reads about one piece of frames from the disk. Returns the offset after them, or the damage that it finds."""
        fd = self._files.open_read(self._root / JOURNAL_FILE)
        offset = start
        try:
            self._files.drop_cache(fd)
            reader = JournalReader(fd, self._files)
            while offset < min(self._stop, start + PIECE_BYTES):
                frame = reader.read_frame(offset)
                if frame is None:
                    return DIFFERS
                _, offset = frame
        except OSError as error:
            if not is_medium_error(error):
                raise
            return error
        finally:
            self._files.close(fd)
        return offset
