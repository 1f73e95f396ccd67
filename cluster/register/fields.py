"""The types of the fields of register messages, with the bounds that msgspec enforces when it decodes them."""

from collections.abc import Mapping, Sequence
from typing import Annotated, TypeAlias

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

WireInt: TypeAlias = Annotated[int, Meta(ge=-1, le=(1 << 63) - 1)]
WireInts: TypeAlias = Annotated[Sequence[int], Meta(max_length=MAX_PARTITIONS + 1)]
WireLimit: TypeAlias = Annotated[int, Meta(ge=1, le=MAX_PAGE_ROWS)]
WirePosition: TypeAlias = Annotated[int, Meta(ge=0, lt=MAX_POSITIONS)]
WireBytes: TypeAlias = Annotated[bytes, Meta(max_length=1024)]
WireRow: TypeAlias = Annotated[RowKey, Meta(max_length=MAX_ROW)]
WireBucket: TypeAlias = Annotated[BucketId, _ID]
WireBuckets: TypeAlias = Annotated[Sequence[WireBucket], Meta(max_length=MAX_PAGE_ROWS)]
WireDataId: TypeAlias = Annotated[DataId, _ID]
WireDataIds: TypeAlias = Annotated[Sequence[WireDataId], Meta(max_length=MAX_PAGE_ROWS)]
WireBodyId: TypeAlias = Annotated[BodyId, _ID]
WireBodies: TypeAlias = Mapping[WireBodyId, bytes]
PackedBallot: TypeAlias = Annotated[bytes, Meta(min_length=BALLOT_BYTES, max_length=BALLOT_BYTES)]
