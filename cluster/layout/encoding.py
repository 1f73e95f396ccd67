"""Encodes and decodes the layout.

It is stored and sent as `SCLY` ‖ feature level ‖ MessagePack (docs/formats/layout.md). Two versions of storectl may
encode one layout differently, so layouts are compared after decoding.
"""

from functools import lru_cache

import msgspec

from cluster.layout.document import Layout
from cluster.layout.levels import check_formed_level, check_supported
from cluster.layout.validation import LayoutError, check_layout

LAYOUT_MAGIC = b"SCLY"
MAX_LAYOUT_BYTES = 4 << 20  # enough for 60,000 positions

_decoder = msgspec.msgpack.Decoder(Layout)


def encode_layout(layout: Layout) -> bytes:
    """Returns the stored form of a layout. Raises LayoutError if the layout is inconsistent or too large."""
    check_layout(layout)
    data = LAYOUT_MAGIC + bytes([layout.feature_level]) + msgspec.msgpack.encode(layout)
    if len(data) > MAX_LAYOUT_BYTES:
        raise LayoutError(f"the layout is {len(data)} bytes long; {MAX_LAYOUT_BYTES} is the limit")
    return data


@lru_cache(maxsize=2)  # each drive of a node decodes each new layout
def decode_layout(data: bytes) -> Layout:
    """Decodes the result of encode_layout.

    Raises:
        FeatureLevelError: This version of storectl is too old for the layout's feature level, or too new for the
            version that formed the store.
        LayoutError: The data is not a valid layout.
    """
    if len(data) > MAX_LAYOUT_BYTES:
        raise LayoutError(
            f"{len(data)} bytes are too long for a layout; {MAX_LAYOUT_BYTES} is the limit"
        )
    if data[: len(LAYOUT_MAGIC)] != LAYOUT_MAGIC or len(data) == len(LAYOUT_MAGIC):
        raise LayoutError("not a layout")
    level = data[len(LAYOUT_MAGIC)]
    check_supported(level)
    layout = _decode(data[len(LAYOUT_MAGIC) + 1 :])
    if layout.feature_level != level:
        raise LayoutError("the layout is inconsistent: it has two feature levels")
    return layout


def _decode(data: bytes) -> Layout:
    try:
        layout = _decoder.decode(data)
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as error:
        raise LayoutError(f"not a layout: {error}") from error
    # This comes first, because the layout of such a store must not be taken for a damaged one.
    check_formed_level(layout.formed_level)
    check_layout(layout)
    return layout
