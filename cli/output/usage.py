"""Prints what takes the space of buckets."""

from collections.abc import Iterable, Sequence

from cli.output.console import paragraph, table
from cli.output.text import format_size, print_line
from cluster.admin.api.buckets import BucketUsage
from cluster.admin.api.search import DirectoryUsage, LargeObject, OldVersions


class MeasuredUsage(BucketUsage, frozen=True, kw_only=True):
    """The counters of a bucket, with the results of a scan of `prefix`. A size is null if it was not measured."""

    current_bytes: int | None = None
    noncurrent_bytes: int | None = None
    upload_bytes: int | None = None
    prefix: str = ""
    depth: int | None = None
    directories: Sequence[DirectoryUsage] = ()  # the largest
    other_directories: DirectoryUsage | None = None  # the sum of the rest
    largest: Sequence[LargeObject] = ()
    largest_old: Sequence[OldVersions] = ()


def print_usage(rows: list[MeasuredUsage]) -> None:
    """Prints the output of `bucket usage`, with a total if there are several buckets."""
    columns = ["objects", "versions", "delete markers", "uploads", "size", "current", "old"]
    columns.append("in uploads")
    if any(row.tiered_bytes for row in rows):
        columns.append("on tiers")
    if any(row.kept_bytes for row in rows):
        columns.append("only in snapshots")
    if any(row.quota_bytes for row in rows):
        columns.append("quota")
    sums = [(row.bucket, row.account, _sum_usage([row])) for row in rows]
    if len(rows) > 1:
        sums.append(("(all)", "", _sum_usage(rows)))
    cells = [[bucket, account, *map(usage.__getitem__, columns)] for bucket, account, usage in sums]
    table(["bucket", "account", *columns], cells)
    if any(None in {row.current_bytes, row.upload_bytes} for row in rows):
        paragraph(
            "A size that is unknown needs a whole scan: `storectl bucket usage NAME --depth 1`."
        )
    _print_savings(rows)


def _sum_usage(rows: Sequence[MeasuredUsage]) -> dict[str, str]:
    """Returns the cells with the total usage of these buckets, by their columns."""
    first = rows[0]
    has_quota = len(rows) == 1 and first.quota_bytes
    counted = f"{format_size(first.counted_bytes)} of {format_size(first.quota_bytes)}"
    return {
        "objects": f"{sum(row.objects for row in rows):,}",
        "versions": f"{sum(row.versions for row in rows):,}",
        "delete markers": f"{sum(row.delete_markers for row in rows):,}",
        "uploads": f"{sum(row.uploads for row in rows):,}",
        "size": _format_sum(row.bytes for row in rows),
        "current": _format_sum(row.current_bytes for row in rows),
        "old": _format_sum(row.noncurrent_bytes for row in rows),
        "in uploads": _format_sum(row.upload_bytes for row in rows),
        "on tiers": _format_sum(row.tiered_bytes for row in rows),
        "only in snapshots": _format_sum(row.kept_bytes for row in rows),
        "quota": counted if has_quota else "-",
    }


def _format_sum(sizes: Iterable[int | None]) -> str:
    total = 0
    for size in sizes:
        if size is None:
            return "unknown"
        total += size
    return format_size(total)


def print_directories(rows: list[MeasuredUsage]) -> None:
    """Prints the output of `bucket usage --depth`."""
    if not any(row.prefix for row in rows):
        print_usage(rows)
        print_line()
    for row in rows:
        cells = [_format_directory(usage, _name_directory(row, usage)) for usage in row.directories]
        if row.other_directories is not None:
            cells.append(_format_directory(row.other_directories, "(all others)"))
        if not cells:
            paragraph(f"{row.bucket}/{row.prefix} is empty")
            continue
        table(("total", "current", "old", "in uploads", "objects", "directory"), cells)
        print_line()
        _print_largest("largest objects", row.bucket, row.largest)
        _print_largest("largest old versions", row.bucket, row.largest_old)


def _print_largest(title: str, bucket: str, entries: Sequence[LargeObject | OldVersions]) -> None:
    if entries:
        cells = [(format_size(entry.bytes), f"{bucket}/{entry.key}") for entry in entries]
        table(("size", title), cells)
        print_line()


def _name_directory(row: MeasuredUsage, usage: DirectoryUsage) -> str:
    name = f"{row.bucket}/{usage.prefix}"
    is_whole = usage.prefix.removeprefix(row.prefix).count("/") == row.depth
    return name if is_whole else f"{name} (without its subdirectories)"


def _format_directory(usage: DirectoryUsage, name: str) -> list[str]:
    sizes = usage.total_bytes, usage.current_bytes, usage.noncurrent_bytes, usage.upload_bytes
    return [*map(format_size, sizes), f"{usage.objects:,}", name]


def _print_savings(rows: Sequence[BucketUsage]) -> None:
    """Prints what deduplication saves. The buckets of an account share their data, so they share one line."""
    sharing: dict[tuple[str, int, int], list[str]] = {}
    for row in rows:
        if row.account_shared_bytes is not None:
            key = row.account, row.account_shared_bytes, row.account_saved_bytes or 0
            sharing.setdefault(key, []).append(row.bucket if row.dedup else f"{row.bucket} (off)")
    for (account, shared, saved), buckets in sharing.items():
        paragraph(
            f"deduplication in {', '.join(buckets)}: {format_size(shared)} of account {account} are stored in "
            f"{format_size(shared - saved)}, which saves {format_size(saved)}"
        )
