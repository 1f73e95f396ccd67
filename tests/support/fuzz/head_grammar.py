"""A strict grammar of request heads, which shares no code with h11 or the server, and its fuzz target."""

import re
from urllib.parse import unquote_to_bytes

from s3.http.guard import MAX_HEAD_BYTES, MAX_HEADERS, HeadError, parse_head

_HEAD = re.compile(
    rb"(?P<method>[A-Z]{1,16}) "
    rb"(?:(?i:https?)://(?P<authority>[A-Za-z0-9._~%:\[\]-]{1,261})(?=[/? ])|(?=/|\* ))"
    rb"(?P<target>[!-~\x80-\xff]*) HTTP/(?P<version>1\.[01])\r\n"
    rb"(?P<lines>(?:[!#$%&'*+\-.^_`|~0-9A-Za-z]+:[\t -~\x80-\xff]*\r\n)*)\r\n"
)


def read_strictly(raw):
    """Returns the method, the decoded target, the version and the sorted headers, or None for an ambiguous head."""
    match = _HEAD.fullmatch(raw)
    if match is None or len(raw) > MAX_HEAD_BYTES:
        return None
    fields = (line.partition(b":") for line in match["lines"].split(b"\r\n")[:-1])
    headers = [(name.lower(), value.strip(b" \t")) for name, _, value in fields]
    headers = [
        (name, value.lower() if name == b"transfer-encoding" else value) for name, value in headers
    ]
    if len(headers) > MAX_HEADERS or not _has_one_meaning(headers, match["version"]):
        return None
    target = match["target"]
    if match["authority"]:
        headers = [header for header in headers if header[0] != b"host"]
        headers.append((b"host", match["authority"]))
        target = target if target.startswith(b"/") else b"/" + target
    path, _, query = target.partition(b"?")
    return _meaning(match["method"].decode(), path, query, match["version"].decode(), headers)


def _has_one_meaning(headers, version):
    hosts, lengths, encodings = (
        [value for name, value in headers if name == wanted]
        for wanted in (b"host", b"content-length", b"transfer-encoding")
    )
    if len(hosts) > 1 or (version == b"1.1" and not hosts) or encodings not in ([], [b"chunked"]):
        return False
    if not lengths:
        return True
    is_number = len(lengths) == 1 and re.fullmatch(rb"[0-9]{1,19}", lengths[0])
    return is_number and (not encodings or (b"x-amz-decoded-content-length", lengths[0]) in headers)


def _meaning(method, path, query, version, headers):
    by_name = sorted(headers, key=lambda header: header[0])
    return method, unquote_to_bytes(path), unquote_to_bytes(query), version, by_name


def head_seeds():
    yield b"GET /b/\xc3\xbc?x=y HTTP/1.0"
    yield b"OPTIONS * HTTP/1.1\r\nHost: h\r\nA:\t b \r\na: \xff"
    yield b"PUT http://b.h:80?k HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\nExpect: 100-continue"
    yield (
        b"PUT /b/k HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: Chunked\r\nContent-Length: 3\r\n"
        b"X-Amz-Decoded-Content-Length: 3"
    )


def parse_by_grammar(data):
    """The input is a head without its empty line. The server must read it as the grammar does, or both refuse it."""
    raw = (data + b"\r\n\r\n").partition(b"\r\n\r\n")[0] + b"\r\n\r\n"
    try:
        head, _ = parse_head(raw, "client")
    except HeadError as error:
        if error.status == 414:  # the grammar has no limit for the target
            return False
        found = None
    else:
        found = _meaning(head.method, head.path, head.query, head.http_version, head.headers.items)
    assert found == read_strictly(raw)
    return found is not None
