"""The types of the fields of register messages, with the bounds that msgspec enforces when it decodes them."""

from collections.abc import Mapping, Sequence
from typing import Annotated

from msgspec import Meta

from cluster.base.clock import BALLOT_BYTES
from cluster.base.ids import BucketId, DataId, RowKey
from cluster.layout.validation import MAX_PARTITIONS
from cluster.register.keys import MAX_OBJECT_KEY, SPILL_ROW_BYTES
from cluster.register.records import BodyId

MAX_ROW = SPILL_ROW_BYTES + MAX_OBJECT_KEY  # spill rows have the longest prefix
MAX_PAGE_ROWS = 10_000
MAX_POSITIONS = 32  # drives that take part in a register
_ID = Meta(min_length=16, max_length=16)

type WireInt = Annotated[int, Meta(ge=-1, le=(1 << 63) - 1)]
type WireInts = Annotated[Sequence[int], Meta(max_length=MAX_PARTITIONS + 1)]
type WireLimit = Annotated[int, Meta(ge=1, le=MAX_PAGE_ROWS)]
type WirePosition = Annotated[int, Meta(ge=0, lt=MAX_POSITIONS)]
type WireBytes = Annotated[bytes, Meta(max_length=1024)]
type WireRow = Annotated[RowKey, Meta(max_length=MAX_ROW)]
type WireBucket = Annotated[BucketId, _ID]
type WireBuckets = Annotated[Sequence[WireBucket], Meta(max_length=MAX_PAGE_ROWS)]
type WireDataId = Annotated[DataId, _ID]
type WireDataIds = Annotated[Sequence[WireDataId], Meta(max_length=MAX_PAGE_ROWS)]
type WireBodyId = Annotated[BodyId, _ID]
type WireBodies = Mapping[WireBodyId, bytes]
type PackedBallot = Annotated[bytes, Meta(min_length=BALLOT_BYTES, max_length=BALLOT_BYTES)]
