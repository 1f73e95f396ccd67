"""Shows the progress of a migration, and its report."""

import sys
from collections.abc import Sequence
from contextlib import suppress

import trio
from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn

from cli.migrate.context import Migration
from cli.migrate.progress import MigrationProgress
from cli.migrate.report import Finding, MigrationCounts, MigrationReport
from cli.migrate.source import MigrationSource
from cli.output.console import paragraph
from cli.output.text import escaped, format_size, plural
from s3.remote import RemoteError

_REFRESH_SECONDS = 0.25
_COUNT_AFTER_SECONDS = 2.0  # a shorter run does without the second listing
_LINE_SECONDS = 30.0  # between two lines of progress if standard error is not a terminal


async def show_progress(run: Migration, buckets: Sequence[str]) -> None:
    """Shows the progress on standard error until it is cancelled. For the total, it lists the source a second time."""
    progress = MigrationProgress(run.report.counts, trio.current_time())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_count_source, run.source, buckets, progress)
        while not sys.stderr.isatty():
            await trio.sleep(_LINE_SECONDS)
            print(progress.describe(trio.current_time()), file=sys.stderr, flush=True)
        columns = BarColumn(), TextColumn("{task.description}")
        with Progress(*columns, console=Console(stderr=True), transient=True) as bar:
            task = bar.add_task("", total=None)
            while True:
                line = progress.describe(trio.current_time())
                bar.update(
                    task, completed=progress.done_work, total=progress.total_work, description=line
                )
                await trio.sleep(_REFRESH_SECONDS)


async def _count_source(
    source: MigrationSource, buckets: Sequence[str], progress: MigrationProgress
) -> None:
    await trio.sleep(_COUNT_AFTER_SECONDS)
    for name in buckets:
        with suppress(RemoteError):  # the migration meets the same error, and reports it
            listing = await source.unchecked_listing(name)
            while (listed := await listing.next()) is not None:
                progress.total_versions += len(listed.versions)
                progress.total_bytes += sum(version.size for version in listed.versions)
    progress.is_counted = True


def print_report(report: MigrationReport, *, is_dry_run: bool) -> None:
    """Prints what was done, and each kind of finding with its first examples."""
    for line in _summary(report.counts, is_dry_run=is_dry_run):
        paragraph(line)
    print_findings(report, "" if report.findings_file else "; --report FILE lists all")


def print_findings(report: MigrationReport, hint: str = "") -> None:
    """Prints each kind of finding. `hint` follows the number of those that are not shown."""
    for group in sorted(report.groups.values(), key=lambda group: group.is_loss):
        label, colour = ("not carried over", "red") if group.is_loss else ("note", "yellow")
        print()
        paragraph(group.reason, label=f"{label} ({group.count}): ", colour=colour)
        for finding in group.examples:
            print(f"  {escaped(describe_subject(finding))}")
        if more := group.count - len(group.examples):
            print(f"  and {more} more{hint}")


def _summary(counts: MigrationCounts, *, is_dry_run: bool) -> list[str]:
    was = "would be" if is_dry_run else "were"
    versions = plural(counts.copied_versions, "version")
    markers = plural(counts.copied_markers, "delete marker")
    copied = f"{versions} ({format_size(counts.copied_bytes)}) and {markers} {was} copied"
    lines = [
        f"{plural(counts.buckets, 'bucket')}: {copied}; {counts.present_versions} were there already."
    ]
    if counts.identity_changes:
        lines.append(
            f"Changes that {was} made to policies, groups, users and keys: {counts.identity_changes}."
        )
    if counts.setting_changes:
        lines.append(
            f"Changes that {was} made to settings, ACLs and quotas: {counts.setting_changes}."
        )
    if counts.updated_versions:
        lines.append(
            f"The tags or locks of {plural(counts.updated_versions, 'version')} {was} updated."
        )
    if counts.deleted_versions:
        lines.append(f"Versions that {was} deleted from the target: {counts.deleted_versions}.")
    if counts.compared_bytes:
        lines.append(
            f"{format_size(counts.compared_bytes)} were read from both sides and compared."
        )
    return lines


def describe_subject(finding: Finding) -> str:
    """Returns the name of what a finding is about."""
    name = f"{finding.bucket}/{finding.key}" if finding.key else finding.bucket
    version = f" (version {finding.version_id})" if finding.version_id else ""
    return ": ".join(part for part in (name + version, finding.subject) if part)
