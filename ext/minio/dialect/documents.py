"""Converts the XML documents that MinIO tolerates to the form of AWS. Pure.

MinIO skips every element that it does not know. Only those that ask for nothing are removed here.
"""

from s3.protocol.xml import Element, parse_xml, text  # noqa: TID251 - the result is validated again

_NAMES = {"CompletedMultipartUpload": "CompleteMultipartUpload", "MFADelete": "MfaDelete"}
_VALUES = {("Quiet", "0"): "false", ("Quiet", "1"): "true"}
_IMPLIED_CHILD = {"Tag": "Value", "Tagging": "TagSet"}
_IDLE_IF_EMPTY = frozenset(
    {
        "AbortIncompleteMultipartUpload",
        "And",
        "ExcludedPrefixes",
        "Expiration",
        "MfaDelete",
        "NoncurrentVersionExpiration",
        "NoncurrentVersionTransition",
        "Transition",
    }
)
# Clients complete an upload with the entries that ListParts has returned. The ETag identifies a part.
_OF_LISTED_PART = frozenset({"LastModified", "Size"})


def repair_minio_document(body: bytes) -> bytes:
    """Returns the converted document. Raises S3Error if it is not XML."""
    return _format(parse_xml(body, None), "").encode()


def _format(node: Element, parent: str) -> str:
    name = _NAMES.get(node.name, node.name)
    value = node.text.strip()
    is_empty = not (value or node.children)
    if parent == "Part" and (is_empty or name in _OF_LISTED_PART):
        return ""
    if (is_empty and name in _IDLE_IF_EMPTY) or (name, value) == ("ExcludeFolders", "false"):
        return ""
    content = text(_VALUES.get((name, value), node.text))
    content += "".join(_format(child, name) for child in node.children)
    if (implied := _IMPLIED_CHILD.get(name)) and not node.all(implied):
        content += f"<{implied}/>"
    return f"<{name}>{content}</{name}>"
