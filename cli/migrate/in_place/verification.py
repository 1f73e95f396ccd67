"""Compares MinIO's versions with a store that clients have used since the import."""

import sys
from contextlib import aclosing
from functools import partial
from pathlib import Path

import attrs
import trio

from cli.migrate.context import Migration
from cli.migrate.copying import digest_of
from cli.migrate.in_place.socket_client import SocketS3
from cli.migrate.plan import plan_key
from cli.migrate.report import Finding, MigrationReport
from cli.migrate.source import SourceListing
from cli.migrate.volume.base import Volume
from cli.migrate.volume.source import VolumeSource
from cli.output.text import format_size
from cluster.base.supervision import run_together
from ext.remotes.listing import ListedKey, ListedVersion, list_key
from s3.remote import RemoteError, RemoteRequest

_KEYS_AT_ONCE = 8  # half of the connections that the admin socket takes
_LINE_SECONDS = 30.0
_GONE = (
    "The store does not have this version. Unless it was a gap of the import, it has since been deleted, "
    "replaced or expired."
)


async def verify_import(volume: Volume, state: Path) -> MigrationReport:
    """Returns a report whose losses are the copies that differ or cannot be read. Raises RemoteError.

    The versions that the store does not have are counted as deleted.
    """
    source = VolumeSource(volume, access_key="")
    run = Migration(source=source, target=SocketS3(state), report=MigrationReport())
    async with aclosing(run.source), aclosing(run.target), trio.open_nursery() as nursery:
        nursery.start_soon(_show_progress, run.report)
        for name in await source.bucket_names():
            originals = await source.listing(name, lambda _: None)  # a survey reports the gaps
            bucket = _BucketComparison(run, name, originals)
            await run_together(*[bucket.work] * _KEYS_AT_ONCE)
        nursery.cancel_scope.cancel()
    return run.report


@attrs.frozen
class _BucketComparison:
    _run: Migration
    _name: str
    _originals: SourceListing
    _listing: trio.Lock = attrs.field(factory=trio.Lock)

    async def work(self) -> None:
        while True:
            async with self._listing:
                listed = await self._originals.next()
            if listed is None:
                return
            await self._compare_key(listed)

    async def _compare_key(self, listed: ListedKey) -> None:
        try:
            copies = await list_key(self._run.target, self._name, listed.key)
        except RemoteError as error:
            if error.status not in {400, 404}:  # the name is invalid here, or the bucket is gone
                raise
            copies = []
        plan = plan_key(listed.versions, copies, is_versioned=True)
        for _ in (*plan.overtaken, *plan.missing):
            self._report_missing(listed.key)
        for original, copy in plan.present:
            if not original.is_marker:
                await self._compare_data(listed.key, original, copy)

    async def _compare_data(self, key: str, original: ListedVersion, copy: ListedVersion) -> None:
        run, report = self._run, partial(self._report, key)
        read = RemoteRequest("GET", self._name, key, copy.query, {"if-match": f'"{copy.etag}"'})
        try:
            found = await digest_of(run.target.open(read), "sha256")
        except RemoteError as error:
            if error.status in {404, 412}:
                self._report_missing(key)
            else:
                report(f"The copy cannot be read. {error}", is_loss=True)
            return
        stored = run.source.original(self._name, key, original)
        try:
            wanted = await digest_of(stored.open(), "sha256")
            if wanted != found:  # the original may have decayed since the import
                await stored.verify()
                wanted = await digest_of(stored.open(), "sha256")
        except RemoteError as error:
            report(f"The copy can be read, but its original cannot. {error}")
            return
        if found == wanted:
            run.report.counts.present_versions += 1
            run.report.counts.compared_bytes += original.size
        else:
            report("The copy has other data than its original.", is_loss=True)

    def _report_missing(self, key: str) -> None:
        self._run.report.counts.deleted_versions += 1
        self._report(key, _GONE)

    def _report(self, key: str, reason: str, *, is_loss: bool = False) -> None:
        self._run.report.add(Finding(is_loss=is_loss, reason=reason, bucket=self._name, key=key))


async def _show_progress(report: MigrationReport) -> None:
    while True:
        await trio.sleep(_LINE_SECONDS)
        versions, size = report.counts.present_versions, format_size(report.counts.compared_bytes)
        print(f"{versions:,} versions ({size}) compared", file=sys.stderr, flush=True)
