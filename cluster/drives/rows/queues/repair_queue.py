"""The durable queue of a drive's missing and corrupt shards. An entry is removed when its shard is rebuilt."""

from collections.abc import Callable
from functools import partial

import msgspec

from cluster.base.ids import DataId
from cluster.drives.index.group_commit import GroupCommit, KnownEmpty
from cluster.drives.index.group_read import GroupRead
from cluster.drives.index.rows import CheckKind, IndexReads
from cluster.register.acceptor import Acceptor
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
from cluster.register.remote_bodies import ReferenceCheck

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
