"""Serializes the heads of responses, and responses that begin before their result is known."""

from collections.abc import Sequence
from http import HTTPStatus

from s3.protocol.messages import BodyError, EarlyStart, Response

_STATUS_LINES = {
    status.value: b"HTTP/1.1 %d %s" % (status.value, status.phrase.encode())
    for status in HTTPStatus
}
LAST_CHUNK = b"0\r\n\r\n"


def response_head(version: str, response: Response, length: int, *, keep: bool) -> bytes:
    """Returns the head of a response to a request of this HTTP version. `keep` keeps the connection open.

    Raises:
        BodyError: A header value contains a line break.
    """
    lines = [_STATUS_LINES.get(response.status) or b"HTTP/1.1 %d Unknown" % response.status]
    lines += map(b": ".join, response.headers)
    if response.length is not None:
        length = response.length
    if response.status not in {204, 304}:
        lines.append(b"Content-Length: %d" % length)
    if not keep:
        lines.append(b"Connection: close")
    elif version == "1.0":
        lines.append(b"Connection: keep-alive")
    return _section(lines)


def stream_head(response: Response, *, is_chunked: bool) -> bytes:
    """Returns the head of a response of unknown length, which is the last of its connection."""
    framing = [b"Transfer-Encoding: chunked"] if is_chunked else []
    headers = map(b": ".join, response.headers)
    return _section([_STATUS_LINES[response.status], *headers, *framing, b"Connection: close"])


def as_chunk(data: bytes) -> bytes:
    """Frames data as one chunk (RFC 9112, 7.1). No data gives no chunk, because an empty one would end the body."""
    return b"%x\r\n%b\r\n" % (len(data), data) if data else b""


class EarlyResponse:
    """A response with status 200 that consists of spaces until the handler has its result.

    Its length is not known, so it is chunked, or for HTTP/1.0 ends with the connection (RFC 9112, 6.3).
    """

    def __init__(self, start: EarlyStart, version: str, now: float) -> None:
        self._start = start
        self._due = now + start.after_seconds
        self.is_chunked = version == "1.1"
        self._headers: Sequence[tuple[bytes, bytes]] | None = None  # once they have been written

    @property
    def has_begun(self) -> bool:
        """Whether `more` has returned the head, so that the response must end with `finish`."""
        return self._headers is not None

    def more(self, now: float) -> bytes:
        """Returns the next bytes to send: nothing until the start is due, then the head, and then a space per call."""
        if self.has_begun:
            return self._frame(b" ")
        if now < self._due:
            return b""
        headers = self._start.headers()
        framing = b"Transfer-Encoding: chunked" if self.is_chunked else b"Connection: close"
        head = _section([_STATUS_LINES[200], *map(b": ".join, headers), framing])
        self._headers = headers
        return head + self._frame(self._start.prefix)

    def finish(self, response: Response) -> bytes:
        """Returns the rest: the body of the result or error, and as trailers the x-amz-* headers that came too late."""
        assert self._headers is not None
        assert isinstance(response.body, bytes)
        rest = self._frame(response.body.removeprefix(self._start.prefix))
        if not self.is_chunked:
            return rest
        late = [
            (name, value)
            for name, value in response.headers
            if name.startswith(b"x-amz-") and (name, value) not in self._headers
        ]
        return rest + _section([b"0", *map(b": ".join, late)])

    def _frame(self, data: bytes) -> bytes:
        return as_chunk(data) if self.is_chunked else data


def _section(lines: Sequence[bytes]) -> bytes:
    """Joins lines, and ends them with an empty one. Raises BodyError if one of them would split the response."""
    section = b"\r\n".join((*lines, b"", b""))
    has_only_own_breaks = section.count(b"\r") == section.count(b"\n") == len(lines) + 1
    if not has_only_own_breaks or b"\0" in section:
        raise BodyError("a header value of the response would split it")
    return section
