"""Tells the processes of a store about each other's unfinished uploads to buckets with a quota.

The drives count an upload only when it is committed. A client could therefore send almost a whole quota to each
process, and hold back the last bytes. So before the uploads of a process hold more than a small share of a quota, it
reports them in a system document of their account. Uploads that are small beside their quota cost nothing.

Reports only ever make a write wait. One that is ignored lets a quota be exceeded, and loses no data.
"""

from collections import Counter
from collections.abc import Iterator, Set as AbstractSet
from contextlib import contextmanager, suppress

import attrs
import msgspec
import trio

from cluster.base.errors import UnavailableError
from cluster.base.ids import BucketId
from cluster.base.runtime import Runtime
from cluster.base.supervision import Background
from cluster.metadata.document import Document
from cluster.metadata.register_client import RegisterClient

_PREFIX = b"unfinished/"  # of the names of the documents
_RENEWAL_MS = 30_000  # the next bytes that arrive renew a report of this age
# The report of a process that has died counts for this long. By default, an upload that stalls is ended sooner.
_LIFETIME_MS = 90_000


class UploadReport(msgspec.Struct, frozen=True, array_like=True):
    """The bytes that one process had received of its unfinished uploads, at a time of its wall clock."""

    written_ms: int
    received: dict[BucketId, int]


class UploadReports(msgspec.Struct, frozen=True, array_like=True):
    """The reports for the buckets of one account, by a random id that each process draws."""

    by_process: dict[bytes, UploadReport] = {}


_decoder = msgspec.msgpack.Decoder(UploadReports)


@attrs.define(eq=False)
class _Account:
    """The unfinished uploads of this process to the buckets of one account."""

    owner: str
    uploads: set["UnfinishedUpload"] = attrs.field(factory=set)
    unreported_bytes: int = 0  # the sum over `uploads`
    reported_ms: int = 0
    lock: trio.Lock = attrs.field(factory=trio.Lock)  # held while a report is being written
    users: int = 0  # the uploads that have not ended, or that are still being withdrawn


@attrs.define(eq=False)
class UnfinishedUpload:
    """One upload whose bytes are arriving."""

    account: _Account
    bucket: BucketId
    received_bytes: int = 0
    reported_bytes: int = 0  # what the stored report may include of them

    def add(self, count: int) -> None:
        """Records that more bytes have arrived."""
        self.received_bytes += count
        self.account.unreported_bytes += count


class UnfinishedUploads:
    """Writes the reports of one process, and reads those of the others."""

    def __init__(self, registers: RegisterClient, runtime: Runtime, background: Background) -> None:
        self._registers = registers
        self._runtime = runtime
        self._background = background
        self._process = b""  # drawn for the first report
        self._accounts: dict[str, _Account] = {}

    @contextmanager
    def track(self, owner: str, bucket: BucketId) -> Iterator[UnfinishedUpload]:
        """Yields a new upload to a bucket of the account `owner`. It is withdrawn, at the latest, after the block."""
        account = self._accounts.get(owner)
        if account is None:
            account = self._accounts[owner] = _Account(owner)
        upload = UnfinishedUpload(account, bucket)
        account.uploads.add(upload)
        account.users += 1
        try:
            yield upload
        finally:
            _stop_counting(upload)
            if upload.reported_bytes:
                self._background.start_soon(self._withdraw_and_forget, upload)
            else:
                self._forget(upload)

    async def report_if_due(self, upload: UnfinishedUpload, unreported_limit: float) -> bool:
        """Reports all uploads of an account if too many bytes are unreported, or the last report is growing old.

        Returns whether a report was due. Raises UnavailableError.
        """
        if not self._is_due(upload, unreported_limit):
            return False
        async with upload.account.lock:
            if self._is_due(upload, unreported_limit):
                await self._report(upload.account)
        return True

    async def withdraw(self, upload: UnfinishedUpload) -> None:
        """Takes an upload out of the report, before its commit. Without a quorum, it stays until the report expires."""
        _stop_counting(upload)
        if upload.reported_bytes:
            with suppress(UnavailableError):
                async with upload.account.lock:
                    await self._report(upload.account)
                upload.reported_bytes = 0

    async def read_others(self, owner: str, buckets: AbstractSet[BucketId]) -> int:
        """Returns the bytes that other processes have reported for some buckets of an account. Raises QuorumError."""
        reports = await self._document(owner).read()
        total = 0
        for report in self._select_others(reports, self._runtime.wall_ms()).values():
            total += sum(size for bucket, size in report.received.items() if bucket in buckets)
        return total

    def _is_due(self, upload: UnfinishedUpload, unreported_limit: float) -> bool:
        """Returns whether the account has too many unreported bytes, or a report of this upload needs renewal."""
        if upload.account.unreported_bytes > unreported_limit:
            return True
        if not upload.reported_bytes:
            return False
        return abs(self._runtime.wall_ms() - upload.account.reported_ms) > _RENEWAL_MS

    async def _withdraw_and_forget(self, upload: UnfinishedUpload) -> None:
        try:
            await self.withdraw(upload)
        finally:
            self._forget(upload)

    def _forget(self, upload: UnfinishedUpload) -> None:
        """Drops the state of an account when the last of its uploads has ended."""
        upload.account.users -= 1
        if not upload.account.users:
            del self._accounts[upload.account.owner]

    async def _report(self, account: _Account) -> None:
        """Replaces the report of this process by what it has received so far. The caller holds the account's lock."""
        if not self._process:
            self._process = self._runtime.rng.randbytes(8)
        now_ms = self._runtime.wall_ms()
        received = Counter[BucketId]()
        for upload in account.uploads:
            received[upload.bucket] += upload.received_bytes
            upload.reported_bytes = upload.received_bytes
        account.unreported_bytes = 0

        def replace_own(reports: UploadReports) -> UploadReports:
            by_process = self._select_others(reports, now_ms)
            if received.total():
                by_process[self._process] = UploadReport(now_ms, dict(sorted(received.items())))
            return UploadReports(by_process)

        account.reported_ms = 0  # if the write is interrupted, a renewal is due at once
        await self._document(account.owner).update(replace_own)
        account.reported_ms = now_ms

    def _select_others(self, reports: UploadReports, now_ms: int) -> dict[bytes, UploadReport]:
        """Returns the current reports of other processes. One from a clock that is far ahead is not current."""
        return {
            process: report
            for process, report in reports.by_process.items()
            if process != self._process and abs(now_ms - report.written_ms) < _LIFETIME_MS
        }

    def _document(self, owner: str) -> Document[UploadReports]:
        return Document(self._registers, _PREFIX + owner.encode(), _decoder, UploadReports())


def _stop_counting(upload: UnfinishedUpload) -> None:
    """Leaves an upload out of the future reports of its account. It may be called again."""
    account = upload.account
    if upload in account.uploads:
        account.uploads.remove(upload)
        account.unreported_bytes -= upload.received_bytes - upload.reported_bytes
