"""The metadata and the tags of objects in a listing that has the parameter `metadata=true`.

This is an extension of MinIO. Its clients take an entry without these elements for an object without metadata or tags,
so ignoring the parameter would make `mc find --tags` select the wrong objects.
"""

import re

from s3.errors import S3Error
from s3.objects.metadata import ObjectMeta, decode
from s3.objects.tags import tagging_header
from s3.protocol.messages import decode_header
from s3.protocol.xml import element, nested
from s3.request import Access, Need

# The names of metadata become those of XML elements, which allow fewer characters than those of headers.
_ELEMENT_SUFFIX = re.compile(r"[a-z0-9._-]*")
_WORD_START = re.compile(r"(?<![^-])[a-z]")


def listed_metadata_xml(access: Access, version: Need, attributes: bytes) -> str:
    """Formats the elements UserMetadata and UserTags of an entry. Each is omitted if the caller may not read it.

    Args:
        access: The authorizer of the request, which has looked up the bucket.
        version: Names the listed version. Its action does not matter.
        attributes: The attributes of that version.

    Raises:
        S3Error: NotImplemented, if the name of a metadata item cannot be the name of an XML element.
    """
    meta = decode(attributes)
    xml = ""
    if access.allows(version.reading(), attributes):
        xml += nested("UserMetadata", _metadata_xml(meta, version.key or b""))
    if meta.tags and access.allows(version.reading("Tagging"), attributes):
        xml += element("UserTags", tagging_header(meta.tags))
    return xml


def _metadata_xml(meta: ObjectMeta, key: bytes) -> str:
    """Spells the names as MinIO does: standard headers in lower case, and user metadata with capitals."""
    fields = {"content-type": meta.content_type} | meta.headers
    for name, value in meta.user.items():
        if not _ELEMENT_SUFFIX.fullmatch(name):
            raise S3Error(
                "NotImplemented",
                f"A listing cannot show the metadata named {name}. List without metadata=true, and use HeadObject.",
                Key=key.decode("utf-8", "replace"),
            )
        capitalized = _WORD_START.sub(lambda letter: letter[0].upper(), name)
        fields[f"X-Amz-Meta-{capitalized}"] = decode_header(value)
    return "".join(element(name, value) for name, value in fields.items())
