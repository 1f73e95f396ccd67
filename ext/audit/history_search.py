"""Searches the files of a node's history.

Most lines are passed over as bytes, without being decoded. The search yields to other tasks after each block, and does
not rely on the order of the lines, because several processes write them, and a clock can go back.
"""

import os
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from io import BufferedReader
from pathlib import Path
from typing import NamedTuple

import msgspec
import trio

from cluster.admin.api.feed import GetFeed, LostRecord
from cluster.admin.api.history import GetHistory, HistoryPart, HistoryRecord
from cluster.base.folding import fold
from cluster.base.printable_json import printable_json
from ext.audit.feed import is_match
from ext.audit.history import BEGUN_FILE, list_files

PAGE_RECORDS = 500
_PAGE_BYTES = 2 << 20
_BLOCK_BYTES = 64 << 10
# A time with an offset can lie beyond these, and then has no form in UTC.
_FIRST_TIME = datetime.min.replace(tzinfo=UTC)
_LAST_TIME = datetime.max.replace(tzinfo=UTC)
# A quote within a text is escaped, so no user's text can look like one of these.
_SECOND = re.compile(rb'"time":"(.{19})')
LOSS_MARK = b'"kind":"lost"'
_DECODER = msgspec.json.Decoder[HistoryRecord](HistoryRecord)


class FoundHistory(NamedTuple):
    """The newest matches, oldest first. They are all that follow the time `cut`, or all if that is None."""

    records: list[HistoryRecord]
    cut: datetime | None = None


def merge_found(parts: Iterable[FoundHistory]) -> FoundHistory:
    """Returns the newest page of several results. Records with the same time stay together."""
    records = list[HistoryRecord]()
    cuts = []
    for part in parts:
        records += part.records
        if part.cut is not None:
            cuts.append(part.cut)
    records.sort(key=_position_of)
    size = 0
    for count, record in enumerate(reversed(records)):
        size += len(msgspec.json.encode(record))
        if count == PAGE_RECORDS or size > _PAGE_BYTES:
            cuts.append(_position_of(record))
            break
    cut = max(cuts, default=None)
    newest = [record for record in records if cut is None or _position_of(record) > cut]
    return FoundHistory(newest, cut)


def _position_of(record: HistoryRecord) -> datetime:
    """Returns the time by which a record is ordered. That of a gap is its beginning, so one page has it."""
    if isinstance(record, LostRecord):
        return record.since or record.time
    return record.time


class HistorySearch:
    """One search of a node's history. Its methods raise OSError."""

    def __init__(self, directory: Path, request: GetHistory) -> None:
        self._directory = directory
        self._request = request
        self._filters = GetFeed(
            bucket=request.bucket,
            prefix=request.prefix,
            operation=request.operation,
            caller=request.caller,
            text=request.text,
        )
        self._needles = _list_needles(request)
        self.found = FoundHistory([])

    async def search(self, part: HistoryPart) -> datetime | None:
        """Adds the matches of a part to `found`. Returns the time from which the part is complete, if that is known."""
        return await scan_history(self._directory, part, self._search_block)

    def _search_block(self, block: bytes) -> None:
        if not self._may_match(block) or not self._has_wanted_time(block):
            return
        records = decode_records(filter(self._may_match, block.splitlines()))
        if matches := [record for record in records if self._is_wanted(record)]:
            self.found = merge_found([self.found, FoundHistory(matches)])

    def _may_match(self, lines: bytes) -> bool:
        # Letters beyond ASCII have several forms, and some of them fold to ASCII.
        if not self._needles or LOSS_MARK in lines or not lines.isascii():
            return True
        lowered = lines.lower()
        return all(needle in lowered for needle in self._needles)

    def _has_wanted_time(self, block: bytes) -> bool:
        if LOSS_MARK in block:  # its gap may have begun long before its time
            return True
        first = max(filter(None, (self._request.since, self.found.cut)), default=None)
        last = self._request.until
        low = b"" if first is None else _format_second(first)
        high = b"~" if last is None else _format_second(last)
        return any(low <= second <= high for second in set(_SECOND.findall(block)))

    def _is_wanted(self, record: HistoryRecord) -> bool:
        """A note of lost records matches any filter, because they might have matched it."""
        request = self._request
        if request.since is not None and record.time < request.since:
            return False
        if request.until is not None and _position_of(record) > request.until:
            return False
        return isinstance(record, LostRecord) or is_match(record, self._filters)


async def scan_history(
    directory: Path, part: HistoryPart, visit: Callable[[bytes], None]
) -> datetime | None:
    """Calls `visit` with blocks of whole lines of a part, beginning with the newest. Raises OSError.

    Returns the time from which the part is complete, if that is known.
    """
    with ExitStack() as stack:
        paths = list_files(directory, part)
        files, is_full = await trio.to_thread.run_sync(_open_all, stack, paths)
        data = b""
        for file in files:
            data = await trio.to_thread.run_sync(file.read)
            for block in _split_backwards(data):
                visit(block)
                await trio.lowlevel.checkpoint()
    if is_full:  # older files have been dropped
        oldest = next(decode_records(data[:_BLOCK_BYTES].splitlines()), None)
        return None if oldest is None else oldest.time
    return await trio.to_thread.run_sync(_read_begun, directory)


def _list_needles(request: GetHistory) -> list[bytes]:
    """Returns bytes that every matching line of ASCII contains once it is in lower case."""
    texts = [request.bucket, request.prefix, request.operation, request.caller]
    texts += request.text.split("/", 1)  # a line has its bucket and its key in two fields
    return [printable_json(fold(text))[1:-1].encode().lower() for text in texts if text]


def _open_all(stack: ExitStack, paths: list[Path]) -> tuple[list[BufferedReader], bool]:
    """Opens those files that exist, and returns whether the last does. A rotation can make one appear twice."""
    files: dict[int, BufferedReader] = {}
    is_full = False
    for path in paths:
        with suppress(FileNotFoundError):
            file = stack.enter_context(path.open("rb"))
            files.setdefault(os.fstat(file.fileno()).st_ino, file)
            is_full = path == paths[-1]
    return list(files.values()), is_full


def _read_begun(directory: Path) -> datetime | None:
    with suppress(FileNotFoundError, msgspec.DecodeError):
        return msgspec.json.decode((directory / BEGUN_FILE).read_bytes(), type=datetime)
    return None


def _split_backwards(data: bytes) -> Iterator[bytes]:
    """Yields blocks of whole lines, beginning with the last."""
    end = len(data)
    while end:
        start = data.rfind(b"\n", 0, max(0, end - _BLOCK_BYTES)) + 1
        yield data[start:end]
        end = start


def decode_records(lines: Iterable[bytes]) -> Iterator[HistoryRecord]:
    """Passes over a line that a crash has torn."""
    for line in lines:
        try:
            record = _DECODER.decode(line)
        except msgspec.DecodeError, UnicodeDecodeError:
            continue
        yield record


def _format_second(time: datetime) -> bytes:
    bounded = min(max(time, _FIRST_TIME), _LAST_TIME)
    return bounded.astimezone(UTC).isoformat()[:19].encode()
