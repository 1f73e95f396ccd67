"""The durable queue of a drive's missing and corrupt shards. An entry is removed when its shard is rebuilt."""

from collections.abc import Callable, Collection
from functools import partial

import msgspec
from msgspec.structs import replace

from cluster.base.ids import NO_DATA_ID, DataId, data_id_hlc
from cluster.drives.drive import Backlog
from cluster.drives.index.group_commit import GroupCommit, KnownEmpty
from cluster.drives.index.group_read import GroupRead
from cluster.drives.index.rows import CheckKind, IndexReads
from cluster.register.acceptor import Acceptor, all_parts
from cluster.register.anti_entropy import (
    CheckPage,
    DropMissingShards,
    FindLacking,
    Lacking,
    ListChecks,
    ListMissingShards,
    MissingShard,
    MissingShardPage,
)
from cluster.register.messages import Done, Failed, Reply, ReplyTo
from cluster.register.records import decode_state
from cluster.register.remote_bodies import ReferenceCheck

_DATED_ENTRIES = 64  # at most, for one status
_decoder = msgspec.msgpack.Decoder(ReferenceCheck)


class RepairQueue:
    """The handler of healing's requests about the repair queue and the drive's own reference checks."""

    def __init__(
        self,
        acceptor: Acceptor,
        commits: GroupCommit,
        reads: GroupRead,
        reply_when_durable: Callable[[int, ReplyTo, Reply], None],
    ) -> None:
        self._acceptor, self._commits, self._reads = acceptor, commits, reads
        self._reply_when_durable = reply_when_durable
        self._nothing_missing = KnownEmpty(commits)

    def handle(
        self,
        request: ListMissingShards | FindLacking | DropMissingShards | ListChecks,
        reply: ReplyTo,
    ) -> None:
        """Handles one request."""
        refusal = self._acceptor.check_epoch(request.epoch)
        if refusal is not None:
            reply(refusal)
        elif isinstance(request, ListMissingShards) and not any(request.after):
            self._list_from_start(request, reply)
        elif isinstance(request, DropMissingShards):
            for data_id in request.data:
                self._commits.batch.heal[data_id, self._acceptor.position] = None
            self._commits.schedule()
            self._reply_when_durable(self._commits.newest, reply, Done())
        else:
            self._reads.submit(
                partial(_answer, request), lambda found, error: reply(found or Failed(error))
            )

    def _list_from_start(self, request: ListMissingShards, reply: ReplyTo) -> None:
        if self._nothing_missing.is_known:
            reply(MissingShardPage([], None))
            return
        end_read = self._nothing_missing.begin_read()

        def on_read(found: Reply | None, error: str) -> None:
            end_read(isinstance(found, MissingShardPage) and not found.repairs)
            reply(found or Failed(error))

        self._reads.submit(partial(_answer, request), on_read)


def measure_backlog(index: IndexReads, without: Collection[DataId]) -> Backlog:
    """Returns IndexReads.backlog with the time of the oldest commit, which for a long upload is far from its start."""
    backlog, commits = index.backlog(without), list[int]()
    if not backlog.oldest_repair_ms:
        return backlog
    page = index.missing_shards_after(NO_DATA_ID, _DATED_ENTRIES)
    for data_id, owner, _ in page:
        if commits and data_id_hlc(data_id) >= min(commits):
            break  # the queue is ordered by the starts of uploads
        if data_id not in without:
            head = index.heads([owner]).get(owner)
            parts = () if head is None else all_parts(decode_state(head.state))
            known = (part.intro.hlc for part in parts if part.data_id == data_id)
            commits.append(next(known, data_id_hlc(data_id)))
    if len(page) == _DATED_ENTRIES:
        commits.append(data_id_hlc(page[-1][0]))  # for all later entries
    return replace(backlog, oldest_commit_ms=min(commits, default=0))


def _answer(request: ListMissingShards | FindLacking | ListChecks, index: IndexReads) -> Reply:
    if isinstance(request, FindLacking):
        return Lacking(index.lacking(request.data))
    if isinstance(request, ListChecks):
        packed = index.checks_after(int(CheckKind.OWN), request.after, request.limit)
        checks = [_decoder.decode(check) for check in packed]
        is_full = len(checks) == request.limit
        return CheckPage(checks, DataId(checks[-1].data_id) if is_full else None)
    found = index.missing_shards_after(request.after, request.limit)
    repairs = [
        MissingShard(data_id, owner, None if check is None else _decoder.decode(check).home)
        for data_id, owner, check in found
    ]
    return MissingShardPage(repairs, found[-1][0] if len(found) == request.limit else None)
