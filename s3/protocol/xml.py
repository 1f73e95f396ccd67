"""Writes XML responses by joining strings, and parses XML requests.

The parser's time and memory are proportional to the size of the document. It refuses document types, so there are no
entities to expand, and it drops namespace prefixes instead of resolving them, which would copy a URI into every name.
"""

import functools
import re
from datetime import UTC, datetime
from xml.parsers import expat

import msgspec

from s3.errors import S3Error
from s3.protocol.messages import ReadVersion, Response

NAMESPACE = "http://s3.amazonaws.com/doc/2006-03-01/"
XML_TYPE = (b"Content-Type", b"application/xml")
DECLARATION = '<?xml version="1.0" encoding="UTF-8"?>\n'
MAX_DEPTH = 16
MAX_ELEMENTS = 60_000  # also the limit for attributes; a full part list has 40,001 elements
# A tag or text of this size is always accepted, and one of twice this size never.
_MAX_TOKEN_BYTES = 32 * 1024
_SPECIAL = re.compile(r"[&<>\x00-\x08\x0b-\x1f\ufffe\uffff]")
_ESCAPES = {
    code: f"&#x{code:X};" for code in (*range(0x20), 0xFFFE, 0xFFFF) if chr(code) not in "\t\n"
} | str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;"})


def text(value: object) -> str:
    """Escapes the content of an element. Characters that XML 1.0 cannot hold become references, as in S3."""
    plain = str(value)
    return plain.translate(_ESCAPES) if _SPECIAL.search(plain) else plain


def element(name: str, value: object) -> str:
    """Returns `<name>value</name>` with the value escaped and booleans in lower case, or "" for None."""
    if isinstance(value, bool):
        value = "true" if value else "false"
    return "" if value is None else f"<{name}>{text(value)}</{name}>"


def nested(name: str, content: str) -> str:
    """Returns an element around other elements, or "" if there are none."""
    return f"<{name}>{content}</{name}>" if content else ""


def document(root: str, body: str, *, has_namespace: bool = True) -> bytes:
    """Returns a complete XML document with this root element and content."""
    namespace = f' xmlns="{NAMESPACE}"' if has_namespace else ""
    # Text from a query that is not UTF-8 becomes question marks, so that the document stays valid.
    return f"{DECLARATION}<{root}{namespace}>{body}</{root}>".encode("utf-8", "replace")


def xml_response(
    root: str, body: str, *headers: tuple[bytes, bytes], read: ReadVersion | None = None
) -> Response:
    """Returns a 200 response whose body is an XML document."""
    return Response(status=200, headers=[XML_TYPE, *headers], body=document(root, body), read=read)


def timestamp(ms: int) -> str:
    """Formats milliseconds since 1970 in ISO 8601. As on AWS, they are rounded down to agree with Last-Modified."""
    return _format_second(ms // 1000)


@functools.lru_cache(maxsize=4096)
def _format_second(seconds: int) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S.000Z")


class Element(msgspec.Struct):
    """A parsed XML element. Its name has no namespace prefix."""

    name: str
    text: str = ""
    children: list[Element] = []

    def all(self, name: str) -> list[Element]:
        """Returns all children with this name."""
        return [child for child in self.children if child.name == name]

    def child(self, name: str) -> Element:
        """Returns the first child of that name, or an empty element if there is none."""
        return next(iter(self.all(name)), Element(name))

    def get(self, name: str) -> str | None:
        """Returns the stripped text of the first child with this name, or None if there is none."""
        return next((child.text.strip() for child in self.children if child.name == name), None)


def parse_xml(data: bytes, root: str | None) -> Element:
    """Parses a plain document with that root element, or any if it is None. Raises S3Error (MalformedXML)."""
    # Expat stores all attributes of a tag before any handler can count them.
    for start_at in range(0, len(data) - _MAX_TOKEN_BYTES, _MAX_TOKEN_BYTES):
        if data.find(b"<", start_at, start_at + _MAX_TOKEN_BYTES + 1) < 0:
            raise S3Error("MalformedXML")
    parser = expat.ParserCreate()
    stack: list[tuple[Element, list[str]]] = []  # the open elements, with the pieces of their text
    top: list[Element] = []
    element_count = attribute_count = 0

    def start(name: str, attributes: dict[str, str]) -> None:
        nonlocal element_count, attribute_count
        element_count += 1
        attribute_count += len(attributes)
        if len(stack) >= MAX_DEPTH or max(element_count, attribute_count) > MAX_ELEMENTS:
            raise S3Error("MalformedXML")
        # <Filter Prefix="logs/"/> must not be read as an empty filter. Only a grantee has a type.
        if attributes and any(
            attribute not in {"xmlns", "type"} and ":" not in attribute for attribute in attributes
        ):
            raise S3Error("MalformedXML")
        node = Element(name.rpartition(":")[2])
        siblings = stack[-1][0].children if stack else top
        siblings.append(node)
        stack.append((node, []))

    def end(_name: str) -> None:
        node, pieces = stack.pop()
        node.text = "".join(pieces)

    def characters(piece: str) -> None:
        stack[-1][1].append(piece)

    def refuse(*_arguments: object) -> None:
        raise S3Error("MalformedXML")

    parser.StartElementHandler = start
    parser.EndElementHandler = end
    parser.CharacterDataHandler = characters
    parser.StartDoctypeDeclHandler = refuse
    parser.buffer_text = True
    try:
        parser.Parse(data, True)
    except (expat.ExpatError, ValueError, LookupError) as error:
        raise S3Error("MalformedXML") from error
    if len(top) != 1 or root not in {None, top[0].name}:
        raise S3Error("MalformedXML")
    return top[0]
