"""Parses, checks and writes tags of objects and buckets ("Categorizing your objects using tags", S3 User Guide)."""

import unicodedata
from collections.abc import Iterable, Mapping
from urllib.parse import quote, unquote_to_bytes, urlencode

from s3.errors import S3Error
from s3.protocol.documents import parse_document
from s3.protocol.xml import Element, element

MAX_OBJECT_TAGS = 10
MAX_BUCKET_TAGS = 50
_MAX_KEY = 128  # characters
_MAX_VALUE = 256  # characters
_PUNCTUATION = "_.:/=+-@"


def parse_tagging(body: bytes, limit: int) -> dict[str, str]:
    """Parses a Tagging document with at most `limit` tags. Raises S3Error."""
    root = parse_document(body, "Tagging")
    sets = root.all("TagSet")
    if len(sets) != 1:
        raise S3Error("MalformedXML")
    return parse_tag_set(sets[0], limit)


def parse_tag_set(parent: Element, limit: int) -> dict[str, str]:
    """Parses the Tag elements among the children of an element. Raises S3Error."""
    pairs = []
    for tag in parent.all("Tag"):
        texts = {child.name: child.text for child in tag.children}
        if set(texts) != {"Key", "Value"}:
            raise S3Error("MalformedXML", "A Tag needs a Key and a Value.")
        pairs.append((texts["Key"], texts["Value"]))
    return check_tags(pairs, limit)


def parse_tagging_header(text: str, *, is_imported: bool = False) -> dict[str, str]:
    """Parses x-amz-tagging, which encodes an object's tags like a query string. Raises S3Error."""
    pairs = []
    for field in text.split("&"):
        if field:
            key, _, value = field.partition("=")
            pairs.append((_decode(key), _decode(value)))
    return check_tags(pairs, MAX_OBJECT_TAGS, is_imported=is_imported)


def tagging_header(tags: Mapping[str, str]) -> str:
    """Formats tags as the value of x-amz-tagging, sorted by key."""
    return urlencode(sorted(tags.items()), quote_via=quote)


def _decode(part: str) -> str:
    return unquote_to_bytes(part.replace("+", " ")).decode("utf-8", "replace")


def check_tags(
    pairs: Iterable[tuple[str, str]], limit: int, *, is_imported: bool = False
) -> dict[str, str]:
    """Checks tags against S3's limits, and returns them as a dictionary. Raises S3Error (InvalidTag).

    Only an imported version may have tags with the reserved prefix aws:, which MinIO allows.
    """
    tags: dict[str, str] = {}
    for key, value in pairs:
        if key in tags:
            raise S3Error(
                "InvalidTag", "Cannot provide multiple Tags with the same key", TagKey=key
            )
        is_reserved = key.lower().startswith("aws:") and not is_imported
        flaw = _find_flaw(key, _MAX_KEY)
        if not key or is_reserved:
            flaw = "it must not be empty, or begin with aws:"
        if flaw:
            message = f"The TagKey you have provided is invalid: {flaw}"
            raise S3Error("InvalidTag", message, TagKey=key)
        if flaw := _find_flaw(value, _MAX_VALUE):
            raise S3Error(
                "InvalidTag",
                f"The TagValue you have provided is invalid: {flaw}",
                TagKey=key,
                TagValue=value,
            )
        tags[key] = value
    if len(tags) > limit:
        raise S3Error("InvalidTag", f"There cannot be more than {limit} tags.")
    return tags


def _find_flaw(text: str, longest: int) -> str:
    """Returns why a text cannot be in a tag, or "". Letters may have marks."""
    if len(text) > longest:
        return f"it has more than {longest} characters"
    for char in text:
        if char not in _PUNCTUATION and unicodedata.category(char)[0] not in "LMNZ":
            return f"it has the character {char!r}, but only letters, digits, spaces and {_PUNCTUATION} are allowed"
    return ""


def tagging_xml(tags: Mapping[str, str]) -> str:
    """Formats the content of a tagging document, sorted by key."""
    return f"<TagSet>{tags_xml(sorted(tags.items()))}</TagSet>"


def tags_xml(tags: Iterable[tuple[str, str]]) -> str:
    """Formats a Tag element for each key and value."""
    return "".join(
        f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>" for key, value in tags
    )
