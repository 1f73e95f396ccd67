"""The position of a scan, which its client keeps between two pages."""

import base64
import binascii

import msgspec

from cluster.admin.api.base import AdminError
from cluster.objects.model import VersionPosition
from cluster.register.keys import MAX_OBJECT_KEY
from cluster.register.version_ids import ORDER_BYTES

LISTED_ENTRIES = 500  # in one listing, after which other requests may run
PAGE_SECONDS = 0.4  # after which a page begins no further listing


class ScanPosition(msgspec.Struct, frozen=True, array_like=True):
    """Where a scan continues. See VersionPosition for `key` and `behind`."""

    key: bytes = b""
    behind: bytes | None = None
    are_uploads_done: bool = False
    old_bytes: int = 0  # in those noncurrent versions of `key` that have been listed

    @property
    def among_versions(self) -> VersionPosition:
        """The position in a listing of versions."""
        return VersionPosition(self.key, self.behind)


_DECODER = msgspec.msgpack.Decoder(ScanPosition)


def format_position(position: ScanPosition | None) -> str | None:
    """Returns the cursor for a position, or None at the end."""
    if position is None:
        return None
    return base64.urlsafe_b64encode(msgspec.msgpack.encode(position)).decode()


def parse_position(cursor_untrusted: str) -> ScanPosition:
    """The inverse of `format_position`. An empty cursor is the beginning. Raises AdminError."""
    if not cursor_untrusted:
        return ScanPosition()
    refusal = AdminError(400, "the cursor is not that of an earlier page")
    try:
        encoded = base64.urlsafe_b64decode(cursor_untrusted.encode())
        position = _DECODER.decode(encoded)
    except binascii.Error, msgspec.DecodeError:
        raise refusal from None
    has_bad_order = position.behind is not None and len(position.behind) != ORDER_BYTES
    if has_bad_order or len(position.key) > MAX_OBJECT_KEY + 1:
        raise refusal
    return position
