"""A sample of every register message."""

from cluster.base.clock import BALLOT_ZERO, MAX_HLC, MAX_LOGICAL, MAX_PROPOSER, Ballot
from cluster.base.ids import BucketId, DataId, OpId, RowKey, UploadId
from cluster.base.wire import Header
from cluster.register.anti_entropy import (
    BucketFence,
    DropFences,
    DropHints,
    DropMissingShards,
    DropUnneeded,
    FindLacking,
    GetBallots,
    HeldBallots,
    HoldingsReport,
    Install,
    Lacking,
    ListHints,
    ListMissing,
    ListMissingShards,
    ListRows,
    ListShards,
    MissingRow,
    MissingRows,
    MissingShard,
    MissingShardPage,
    Purge,
    RaiseFloor,
    ReadHoldings,
    RowAt,
    RowChanged,
    RowKind,
    RowPage,
    Sync,
    SyncPage,
    SyncRow,
)
from cluster.register.changes import DropChanges
from cluster.register.counts import Counts, DriveCounts, ReadCounts
from cluster.register.messages import (
    CHOSEN,
    LIVE,
    Accept,
    Accepted,
    Body,
    Done,
    Expired,
    Failed,
    Fence,
    Learn,
    Nack,
    NeedBodies,
    NotVoting,
    Page,
    Prepare,
    Promise,
    Query,
    ReadBody,
    Scan,
    ScanRow,
    ScanUploads,
    Skip,
    StaleBucket,
    StaleEpoch,
    Value,
)
from cluster.register.records import (
    Applied,
    BodyId,
    BodyRef,
    ChangeKind,
    CompletedUpload as DoneUpload,
    KeyState,
    Part,
    PendingChange,
    Register,
    Upload,
    Version,
    encode_state,
)
from cluster.register.remote_bodies import ReferenceCheck

ROW = RowKey(b"b" * 16 + b"okey")
BALLOT = Ballot(MAX_HLC, MAX_LOGICAL, MAX_PROPOSER)
LOW = Ballot(5, 0, 7)
PART = Part(
    number=1, size=9, etag="etag", attributes=b"a", data_id=DataId(b"d" * 16), intro=LOW, codec="c/8",
    reserved=0, k=4, m=2, block=65536, staged=63, digest_root=b"r" * 16,
)  # fmt: skip
VERSION = Version(
    version_id=None, delete_marker=False, version_ballot=LOW, op_hlc=5, size=9, etag="etag", attributes=b"",
    mtime_ms=1, body=BodyRef(id=BodyId(b"i" * 16), size=1, digest=b"x" * 16), parts=(PART,),
)  # fmt: skip
STATE = KeyState(
    versions=(VERSION,),
    uploads=(Upload(upload_id=UploadId(b"u" * 16), created=LOW, attributes=b"", mtime_ms=1),),
    done=(
        DoneUpload(upload_id=UploadId(b"u" * 16), version_ballot=LOW, etag="v", version_id=None),
    ),
    ring=(Applied(op_id=OpId(b"o" * 16), ballot=LOW, removed=(DataId(b"e" * 16),)),),
    changes=(
        PendingChange(
            sequencer=LOW, time_ms=1, kind=ChangeKind.CREATED, cause="put", bucket="b", version_id=None,
            delete_marker=False, size=9, etag="etag", details=b"d", recipients=(("name", "label"),),
        ),
    ),
)  # fmt: skip
REGISTER = Register(ballot=BALLOT, state=STATE, chosen=True)
SCAN_ROW = ScanRow(ROW, LOW.pack(), CHOSEN | LIVE, encode_state(STATE), True)
CHECK = ReferenceCheck(b"d" * 16, 1, 0, ROW, bytes(16), b"", False, False, 1)
REQUESTS = [
    Prepare(row=ROW, ballot=BALLOT, epoch=1, bucket_epoch=2),
    Accept(
        row=ROW, ballot=BALLOT, epoch=1, bucket_epoch=2, base=BALLOT_ZERO, state=STATE,
        bodies={BodyId(b"i" * 16): b"body"},
    ),
    Learn(row=ROW, ballot=BALLOT, acceptors=-1),
    Query(row=ROW, epoch=1, bucket_epoch=2, bodies=True),
    ReadBody(row=ROW, body=BodyId(b"i" * 16), epoch=1),
    Scan(start=ROW, stop=None, limit=10, epoch=1, bucket_epoch=2, delimiter=b"/", prefix_len=17),
    Scan(start=ROW, stop=None, limit=10, epoch=1, bucket_epoch=2, skip=Skip.NOT_LIVE),
    ScanUploads(bucket=BucketId(b"b" * 16), start=ROW, limit=10, epoch=1, bucket_epoch=2),
    Fence(bucket=BucketId(b"b" * 16), bucket_epoch=2, dead=True),
    GetBallots(rows=[RowAt(ROW, BALLOT), RowAt(ROW, LOW)], epoch=1),
    Purge(rows=[RowAt(ROW, BALLOT)], epoch=1),
    Install(
        row=ROW, ballot=BALLOT, epoch=1, version=7, state=STATE, chosen=True,
        bodies={BodyId(b"i" * 16): b"body"},
    ),
    Sync(start=RowKey(b""), stop=ROW, limit=10, max_bytes=1000, epoch=1, fences=True),
    ListMissing(limit=10, epoch=1),
    ListMissing(limit=10, epoch=1, start=ROW, stop=RowKey(ROW + b"z")),
    RaiseFloor(floor=BALLOT, epoch=1),
    ListHints(position=3, after=ROW, stop=None, limit=10, epoch=1),
    ListHints(position=3, after=ROW, stop=RowKey(ROW + b"z"), limit=10, epoch=1),
    DropHints(position=3, places=6, rows=[RowAt(ROW, BALLOT)], epoch=1),
    ListRows(kind=RowKind.TOMBSTONE, start=ROW, stop=None, before_ms=99, limit=10, epoch=1),
    DropUnneeded(rows=[RowAt(ROW, BALLOT)], epoch=1),
    DropFences(buckets=[BucketId(b"b" * 16)], era=3, epoch=1),
    ListMissingShards(after=DataId(bytes(16)), limit=10, epoch=1),
    FindLacking(data=[DataId(b"d" * 16)], epoch=1),
    DropMissingShards(data=[DataId(b"d" * 16)], epoch=1),
    ReadCounts(buckets=[BucketId(b"b" * 16)], epoch=1),
    DropChanges(rows=[RowAt(ROW, BALLOT)]),
    ReadHoldings(epoch=1, sizes=True),
    ListShards(after=DataId(bytes(16)), limit=10, epoch=1, partitions=(1 << 16,)),
]  # fmt: skip
REPLIES = [
    Promise(REGISTER),
    Nack(BALLOT),
    Accepted(3),
    NeedBodies(),
    Expired(),
    Value(REGISTER, {BodyId(b"i" * 16): b"body"}),
    Body(None),
    Body(b"data"),
    Page([SCAN_ROW, ScanRow(ROW, None, 0, b"")], ROW),
    Page([], None),
    HeldBallots([BALLOT, None], 7),
    SyncPage(
        [SyncRow(ROW, LOW.pack(), CHOSEN, encode_state(STATE), {BodyId(b"i" * 16): b"body"})],
        ROW, BALLOT, 9, [BucketFence(BucketId(b"b" * 16), 2, True)],
    ),
    SyncPage([SyncRow(ROW, None, 0, b"", {})], None, LOW, 9, []),
    MissingRows([MissingRow(ROW, BALLOT), MissingRow(ROW, None), MissingRow(ROW, BALLOT, chosen=False)], 7),
    RowChanged(),
    RowPage([RowAt(ROW, BALLOT)], ROW),
    RowPage([], None),
    MissingShardPage([MissingShard(DataId(b"d" * 16), ROW, None), MissingShard(DataId(b"e" * 16), ROW, 3)], None),
    Lacking([DataId(b"d" * 16)]),
    DriveCounts([Counts(1, 2, 3, 4, 5, 6)], [0b100]),
    HoldingsReport(9, [1 << 16], True, [0], [1000], 3, True, 500, 1),
    Done(),
    NotVoting("why"),
    StaleEpoch(4),
    StaleBucket(5),
    Failed("gone ✓"),
]  # fmt: skip
HEADER = Header(b"c" * 16, 1, 2, 3, 4, 5, 6, 7)
