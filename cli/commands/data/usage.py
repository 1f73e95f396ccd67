"""`storectl bucket usage`: shows what takes the space of buckets."""

import math
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import click
from msgspec.structs import asdict, replace
lazy from rich.console import Console
lazy from rich.progress import Progress

from cli import exits
from cli.client import call_node, send_request
from cli.commands.options import JSON, STATE
from cli.exits import fail
from cli.output.console import show
from cli.output.usage import MeasuredUsage, print_directories, print_usage
from cluster.admin.api.base import AdminError
from cluster.admin.api.buckets import BucketUsage, ListBucketUsage
from cluster.admin.api.search import (
    DirectoryUsage,
    GetDirectoryUsage,
    LargeObject,
    OldVersions,
    UsagePage,
)

_QUICK_SECONDS = 2.0  # for the scans of a command without --depth, in all
_SHOWN_DIRECTORIES = 20
_SHOWN_OBJECTS = 10


@click.command("usage")
@click.argument("name", default="")
@click.option(
    "--depth",
    type=click.IntRange(0, 1024),
    help="Scan to the end, and show the largest directories this many levels down, and the largest objects.",
)
@click.option("--prefix", default="", help="With --depth, begin at this directory.")
@STATE
@JSON
def bucket_usage(
    *, name: str, depth: int | None, prefix: str, state: Path | None, as_json: bool
) -> None:
    """Show the size of the current objects, old versions and open uploads of one bucket, or of all.

    The totals come from counters. Telling the three apart may need a scan, which gets two seconds unless you give
    --depth. Ctrl-C ends it.
    """
    if prefix and (depth is None or not name):
        fail("--prefix needs a bucket and --depth", exits.USAGE)
    rows = call_node(state, ListBucketUsage(name))
    if depth is None:
        show(_measure_quickly(state, rows), print_usage, as_json=as_json)
        return
    directory = prefix.removesuffix("/") + "/" if prefix else ""
    measured = [_measure_fully(state, row, directory, depth) for row in rows]
    show(measured, print_directories, as_json=as_json)


class _Totals:
    """The sums of the pages of one scan."""

    def __init__(self) -> None:
        self.directories: dict[str, DirectoryUsage] = {}
        self.largest: list[LargeObject] = []
        self.largest_old: list[OldVersions] = []

    def add(self, page: UsagePage) -> None:
        for usage in page.directories:
            known = self.directories.get(usage.prefix)
            self.directories[usage.prefix] = usage if known is None else known + usage
        self.largest = sorted([*self.largest, *page.largest], key=lambda large: -large.bytes)
        del self.largest[_SHOWN_OBJECTS:]
        self.largest_old = sorted(
            [*self.largest_old, *page.largest_old], key=lambda old: -old.bytes
        )
        del self.largest_old[_SHOWN_OBJECTS:]

    @property
    def whole(self) -> DirectoryUsage:
        return sum(self.directories.values(), DirectoryUsage(prefix=""))


def _scan(
    ask: Callable[[GetDirectoryUsage], UsagePage], request: GetDirectoryUsage, deadline: float
) -> _Totals | None:
    """Returns the sums of all pages, or None if the time of `time.monotonic` is reached first."""
    totals = _Totals()
    while time.monotonic() < deadline:  # noqa: TID251 - a command has no event loop
        page = ask(request)
        totals.add(page)
        if page.cursor is None:
            return totals
        request = replace(request, cursor=page.cursor)
    return None


def _measure_quickly(state: Path | None, rows: list[BucketUsage]) -> list[MeasuredUsage]:
    """Scans only for what the counters cannot tell, beginning with the smallest buckets. The rest stays unknown."""
    deadline = time.monotonic() + _QUICK_SECONDS  # noqa: TID251 - a command has no event loop
    measured = {}
    for row in sorted(rows, key=lambda row: row.versions + row.delete_markers + row.uploads):
        usage = MeasuredUsage(**asdict(row))
        has_old_versions = row.versions > row.objects
        if not has_old_versions:
            usage = replace(usage, current_bytes=row.bytes, noncurrent_bytes=0)
        if not row.uploads:
            usage = replace(usage, upload_bytes=0)
        totals = None
        if has_old_versions or row.uploads:
            request = GetDirectoryUsage(row.bucket, depth=0, only_uploads=not has_old_versions)
            with suppress(
                AdminError, OSError
            ):  # the counters need neither a listing nor its permission
                totals = _scan(lambda page: send_request(state, page), request, deadline)
        if totals is not None:
            usage = replace(usage, upload_bytes=totals.whole.upload_bytes)
            if has_old_versions:
                usage = _with_sizes(usage, totals.whole)
        measured[row.bucket] = usage
    return [measured[row.bucket] for row in rows]


def _measure_fully(state: Path | None, row: BucketUsage, prefix: str, depth: int) -> MeasuredUsage:
    is_live = sys.stderr.isatty()
    with Progress(console=Console(stderr=True), transient=True, disable=not is_live) as progress:
        total = None if prefix else row.versions + row.delete_markers + row.uploads
        task = progress.add_task(f"scanning {row.bucket}", total=total)

        def ask(request: GetDirectoryUsage) -> UsagePage:
            page = call_node(state, request)
            progress.advance(task, page.scanned)
            return page

        totals = _scan(ask, GetDirectoryUsage(row.bucket, prefix, depth), math.inf)
    assert totals is not None
    ranked = sorted(totals.directories.values(), key=lambda usage: -usage.total_bytes)
    others = ranked[_SHOWN_DIRECTORIES:]
    usage = MeasuredUsage(
        **asdict(row),
        prefix=prefix,
        depth=depth,
        directories=ranked[:_SHOWN_DIRECTORIES],
        other_directories=sum(others, DirectoryUsage(prefix=prefix)) if others else None,
        largest=totals.largest,
        largest_old=totals.largest_old,
    )
    return _with_sizes(usage, totals.whole)


def _with_sizes(usage: MeasuredUsage, whole: DirectoryUsage) -> MeasuredUsage:
    return replace(
        usage,
        current_bytes=whole.current_bytes,
        noncurrent_bytes=whole.noncurrent_bytes,
        upload_bytes=whole.upload_bytes,
    )
