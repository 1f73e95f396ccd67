"""The ids of versions, as they are stored and as people see them (ADR 115).

    stored                           shown
    None or empty                    null
    order key(16)                    32 hexadecimal digits
    order key(16) ‖ foreign id(16)   the foreign id as a UUID

A *foreign id* is the id that an imported version had in MinIO. Every stored id begins with its order key, so `<` and
`>=` between an id and an order key have the same result as between two order keys. A client names only the foreign id.
The id that is parsed from it is *unresolved*: it has zeros in place of the order key, which no version has.
"""

import re
from uuid import UUID

NULL = "null"
ORDER_BYTES = 16
ORDER_PATTERN = "[0-9a-f]{32}"
FOREIGN_PATTERN = "[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"
VERSION_PATTERN = f"{NULL}|{ORDER_PATTERN}|{FOREIGN_PATTERN}"
_UNKNOWN_ORDER = bytes(ORDER_BYTES)
_ORDER = re.compile(ORDER_PATTERN)
_FOREIGN = re.compile(FOREIGN_PATTERN, re.IGNORECASE)


def version_text(version_id: bytes | None) -> str:
    """Formats a stored or an unresolved id."""
    if not version_id:
        return NULL
    foreign_id = foreign_id_of(version_id)
    return str(UUID(bytes=foreign_id)) if foreign_id else version_id.hex()


def version_of_text(text: str) -> bytes:
    """Parses the result of `version_text`. The id of the null version is empty. Raises ValueError."""
    if text == NULL:
        return b""
    if _ORDER.fullmatch(text):
        return bytes.fromhex(text)
    if _FOREIGN.fullmatch(text):
        return _UNKNOWN_ORDER + UUID(text).bytes
    raise ValueError("not a version id")


def foreign_id_of(version_id: bytes | None) -> bytes:
    """Returns the 16 bytes of the foreign id within a stored or an unresolved id, or empty bytes if it has none."""
    return version_id[ORDER_BYTES:] if version_id else b""


def is_unresolved(version_id: bytes) -> bool:
    """Returns whether an id lacks its order key. See cluster.objects.spill.registers.resolve_version."""
    return len(version_id) > ORDER_BYTES and version_id.startswith(_UNKNOWN_ORDER)
