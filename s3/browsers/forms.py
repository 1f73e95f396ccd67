"""Reads a multipart/form-data body (RFC 7578): first its fields, then the bytes of its file as they arrive.

S3 requires the file to be the last field, and ignores what follows it.
"""

import re
from collections.abc import Iterator

from multipart import (
    MultipartError,
    MultipartSegment,
    ParserLimitReached,
    PushMultipartParser,
    parse_options_header,
)

from s3.errors import S3Error
from s3.protocol.messages import RequestBody

MAX_FIELD_BYTES = 64 * 1024  # the limit for everything before the file's content
_MAX_BOUNDARY = 70  # RFC 2046, 5.1.1
_FIELD_READ_BYTES = 16 * 1024
_FILE_READ_BYTES = 256 * 1024
# A field's headers, a piece of its content, or None at its end.
_Event = MultipartSegment | bytes | bytearray | None


def boundary_of(content_type: str) -> bytes | None:
    """Returns the boundary between the fields, or None if the body is not a form that can carry a file."""
    kind, options = parse_options_header(content_type)  # type: ignore[no-untyped-call]
    boundary: str = options.get("boundary", "")
    is_form = kind == "multipart/form-data" and 0 < len(boundary) <= _MAX_BOUNDARY
    return boundary.encode() if is_form else None


class Form:
    """A form that is being received. After `read_fields`, it is a RequestBody with the content of the file."""

    length: int | None = None

    def __init__(self, raw: RequestBody, boundary: bytes) -> None:
        self._raw = raw
        self._parser = PushMultipartParser(boundary)
        self._events: Iterator[_Event] = iter(())
        self._field_bytes_left = MAX_FIELD_BYTES
        self._is_at_file = False
        self._is_exhausted = False  # the request's body has ended
        self._unread: memoryview | None = memoryview(b"")  # of the file; None after its end
        self.filename = ""

    async def read_fields(self) -> dict[str, str]:
        """Reads the fields that precede the file, keyed by their lower-case names. Raises S3Error or BodyError."""
        fields: dict[str, str] = {}
        while isinstance(head := await self._next_event(), MultipartSegment):
            name = (head.name or "").lower()
            if name == "file":
                # Some browsers send the whole path of the file.
                self.filename = re.split(r"[/\\]", head.filename or "")[-1]
                self._is_at_file = True
                return fields
            if not name:
                raise S3Error("MalformedPOSTRequest")
            if name in fields:
                raise S3Error("InvalidArgument", f"The form has several fields named {name}.")
            value = bytearray()
            while isinstance(piece := await self._next_event(), bytes | bytearray):
                value += piece
            fields[name] = value.decode("utf-8", "replace")
        raise S3Error("InvalidArgument", "POST requires exactly one file upload per request.")

    async def readinto(self, buffer: memoryview) -> int:
        """Reads bytes of the file, and returns 0 at its end. Raises S3Error, BodyError."""
        if self._unread is not None and not self._unread:
            piece = await self._next_event(buffer[:_FILE_READ_BYTES])
            self._unread = memoryview(piece) if isinstance(piece, bytes | bytearray) else None
        if self._unread is None:
            return 0
        count = min(len(self._unread), len(buffer))
        buffer[:count] = self._unread[:count]
        # An empty slice would keep the whole piece in memory.
        self._unread = self._unread[count:] or memoryview(b"")
        return count

    async def _next_event(self, scratch: memoryview | None = None) -> _Event:
        """Returns the parser's next event, or None at the end of the form. It may overwrite `scratch`."""
        while True:
            try:
                return next(self._events)
            except StopIteration:
                if self._parser.closed:
                    return None
            except ParserLimitReached:
                raise S3Error("MaxPostPreDataLengthExceeded") from None
            except MultipartError:
                is_cut_off = self._is_at_file and self._is_exhausted
                raise S3Error("IncompleteBody" if is_cut_off else "MalformedPOSTRequest") from None
            await self._feed_parser(scratch)

    async def _feed_parser(self, scratch: memoryview | None) -> None:
        """Reads into the caller's buffer if that is large enough, so that a stalled upload holds no second one."""
        if scratch is None or len(scratch) < _FIELD_READ_BYTES:
            scratch = memoryview(bytearray(_FIELD_READ_BYTES))
        if not self._is_at_file:
            if not self._field_bytes_left:
                raise S3Error("MaxPostPreDataLengthExceeded")
            scratch = scratch[: self._field_bytes_left]
        count = await self._raw.readinto(scratch)
        self._field_bytes_left -= count
        self._is_exhausted = not count
        self._events = self._parser.parse(bytes(scratch[:count]))
