"""The interface between S3 and the object store: buckets, objects, uploads, listings, and the operations on them.

Begin with `operations.Objects`, which documents each operation and its errors. The other modules define its arguments
and results: `buckets`, `writes`, `reads` and `listings`. The S3 layer keeps its own metadata in `attributes`, which are
bytes that it encodes itself.
"""

from cluster.metadata.scan import is_page_due
from cluster.objects.model.buckets import Bucket, BucketSummary, Quota, Sharing, Versioning
from cluster.objects.model.listings import (
    Entry,
    Listing,
    PartInfo,
    UploadInfo,
    VersionEntry,
    VersionListing,
    VersionPosition,
)
from cluster.objects.model.operations import Objects
from cluster.objects.model.reads import NULL_VERSION, Object, Reader
from cluster.objects.model.snapshots import (
    Rewind,
    Schedule,
    Snapshot,
    SnapshotKind,
    Snapshots,
    SnapshotView,
)
from cluster.objects.model.writes import (
    BodySummary,
    Digest,
    Imported,
    PartChoice,
    PutRequest,
    Source,
    SummarizeParts,
)
from cluster.register.changes import Cause, Resubscribe, Subscription
from cluster.register.mutations import (
    Absent,
    AttributesAre,
    ETagIn,
    ETagNotIn,
    HeadIs,
    HeadIsNot,
    ModifiedAt,
    Precondition,
    Present,
    SizeIs,
)
from cluster.register.order import MAX_FOREIGN_ORDER
from cluster.register.records import (
    ChangeKind,
    Part,
    PartOutline,
    Tiered,
    Upload,
    Version,
    VersionOutline,
)
from cluster.register.version_ids import (
    FOREIGN_PATTERN,
    NULL,
    ORDER_PATTERN,
    version_of_text,
    version_text,
)

__all__ = [  # The S3 layer imports only this module, so it re-exports types of lower layers.
    "FOREIGN_PATTERN",
    "MAX_FOREIGN_ORDER",
    "NULL",
    "NULL_VERSION",
    "ORDER_PATTERN",
    "Absent",
    "AttributesAre",
    "BodySummary",
    "Bucket",
    "BucketSummary",
    "Cause",
    "ChangeKind",
    "Digest",
    "ETagIn",
    "ETagNotIn",
    "Entry",
    "HeadIs",
    "HeadIsNot",
    "Imported",
    "Listing",
    "ModifiedAt",
    "Object",
    "Objects",
    "Part",
    "PartChoice",
    "PartInfo",
    "PartOutline",
    "Precondition",
    "Present",
    "PutRequest",
    "Quota",
    "Reader",
    "Resubscribe",
    "Rewind",
    "Schedule",
    "Sharing",
    "SizeIs",
    "Snapshot",
    "SnapshotKind",
    "SnapshotView",
    "Snapshots",
    "Source",
    "Subscription",
    "SummarizeParts",
    "Tiered",
    "Upload",
    "UploadInfo",
    "Version",
    "VersionEntry",
    "VersionListing",
    "VersionOutline",
    "VersionPosition",
    "Versioning",
    "is_page_due",
    "version_of_text",
    "version_text",
]
