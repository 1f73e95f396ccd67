"""`storectl bucket rewind`: returns the objects of a bucket to a snapshot or to an earlier time."""

import shlex
import sys
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path

import attrs
import click
from msgspec.structs import replace
lazy from rich.progress import Progress

from cli import exits
from cli.client import call_node
from cli.commands.options import STATE, YES, confirm, parse_duration, parse_local_date
from cli.exits import fail
from cli.output.console import paragraph
from cli.output.text import escaped, format_duration, format_size, format_time, plural
from cli.target import address_arguments
from cluster.admin.api import rewind as api

_SHOWN_CHANGES = 20  # of a plan that is not a dry run


@attrs.define
class _Tally:
    """The sums of the pages so far. It prints the first `shown` changes, or all for None, and every problem."""

    shown: int | None
    actions: Counter[str] = attrs.field(factory=Counter)
    size: int = 0
    unchanged: int = 0
    problems: int = 0
    gaps: set[str] = attrs.field(factory=set)

    @property
    def changes(self) -> int:
        return self.actions["restore"] + self.actions["delete"]

    def add(self, page: api.RewindPage) -> None:
        self.unchanged += page.unchanged
        for gap in sorted(set(page.gaps) - self.gaps):
            self.gaps.add(gap)
            paragraph(f"A deletion of a version by its id may go unnoticed, because {gap}.")
        for key in page.keys:
            self.actions[key.action] += 1
            self.size += key.size
            if key.problem:
                self.problems += 1
                verb = "skip" if key.action == "none" else key.action
                print(escaped(f"  {verb:8}{key.key}: {key.problem}"), flush=True)
            elif self.shown is None or self.changes <= self.shown:
                print(escaped(f"  {key.action:8}{key.key}"))

    def describe(self, restore: str, delete: str) -> str:
        restored = f"{plural(self.actions['restore'], 'key')} ({format_size(self.size)})"
        text = f"{restore} {restored}, {delete} {self.actions['delete']}"
        if self.actions["none"]:
            text += f", skipped: {self.actions['none']}"
        return f"{text}, unchanged: {self.unchanged}"


@click.command("rewind")
@click.argument("name")
@click.option(
    "--to",
    metavar="TIME",
    help="An age such as 30m, 2h or 7d, or a date such as '2026-03-01 14:30'. A date is in the time zone of this "
    "machine, unless it ends with Z or an offset such as +01:00.",
)
@click.option("--to-snapshot", metavar="NAME", help="A snapshot of the bucket.")
@click.option(
    "--undo",
    metavar="NAME",
    help="The snapshot that an earlier rewind has taken. Only the keys that it has changed are returned.",
)
@click.option("--prefix", default="", help="Rewind only the keys that begin with this.")
@click.option(
    "--planned",
    type=click.IntRange(0, (1 << 48) - 1),
    metavar="MARK",
    help="Spare the keys that clients have written since an interrupted run, which has printed this mark.",
)
@click.option(
    "--accept-gaps",
    "accepts_gaps",
    is_flag=True,
    help="With --to, go on although the nodes' history of deletions has a gap. A key whose version was deleted by its "
    "id may then get a wrong state.",
)
@click.option("--dry-run", is_flag=True, help="List all that would change, and change nothing.")
@YES
@STATE
def bucket_rewind(
    *,
    name: str,
    to: str | None,
    to_snapshot: str | None,
    undo: str | None,
    prefix: str,
    planned: int | None,
    accepts_gaps: bool,
    dry_run: bool,
    yes: bool,
    state: Path | None,
) -> None:
    """Return the objects of a bucket to a snapshot, or those of a versioned bucket to an earlier time.

    It shows its plan, takes a temporary snapshot, and then copies or deletes the keys that differ. For seven days, the
    command that it prints undoes that. The status is 1 if a key does not get its earlier state. A rewind to a time
    is refused if not all deletions since then are known.
    """
    if sum(map(bool, (to, to_snapshot, undo))) != 1:
        raise click.UsageError("give one of --to, --to-snapshot and --undo")
    if accepts_gaps and not to:
        raise click.UsageError("--accept-gaps needs --to")
    query = api.PlanRewind(name, prefix, snapshot=to_snapshot or "", undo=undo or "")
    first = call_node(state, _with_time(query, to) if to else query)
    if to:
        query = replace(query, to_ms=first.to_ms)
    plan = _show_plan(state, query, first, dry_run=dry_run)
    if plan.gaps and not accepts_gaps:
        paragraph("Nothing was changed.")
        fail(api.explain_gaps(sorted(plan.gaps)), exits.FAILED)
    if dry_run or not plan.changes:
        paragraph("Nothing was changed.")
        _fail_for_problems(plan, "cannot be returned to that time")
        return
    confirm(yes=yes)
    request = api.RewindBucket(
        name,
        first.to_ms,
        planned or first.planned,
        prefix,
        snapshot=query.snapshot,
        undo=query.undo,
        needs_snapshot=first.undo_snapshot is not None,
        accepts_gaps=accepts_gaps,
    )
    _print_ways_on(state, request, first)  # first, because a process that is killed cannot
    done = _run_rewind(state, request, plan.actions.total() + plan.unchanged)
    paragraph(f"Done: {done.describe('restored', 'deleted')}.")
    _fail_for_problems(done, "could not be returned to that time")


def _show_plan(
    state: Path | None, query: api.PlanRewind, first: api.RewindPlan, *, dry_run: bool
) -> _Tally:
    """Prints all pages of a plan, and returns their sums. It ends the command if the prefix has no keys."""
    paragraph(_describe_goal(query, first))
    plan = _Tally(None if dry_run else _SHOWN_CHANGES)
    page = first.page
    plan.add(page)
    while page.after is not None:
        page = call_node(state, replace(query, after=page.after)).page
        plan.add(page)
    if plan.changes > _SHOWN_CHANGES and not dry_run:
        print("  and more, which --dry-run lists")
    if query.prefix and not (plan.actions or plan.unchanged):
        fail(
            f"no key of bucket {query.bucket} begins with {query.prefix!r}: check the prefix",
            exits.FAILED,
        )
    paragraph(f"Plan: {plan.describe('restore', 'delete')}.")
    for note in first.notes:
        paragraph(note)
    return plan


def _run_rewind(state: Path | None, request: api.RewindBucket, total: int) -> _Tally:
    done = _Tally(shown=0)
    after: str | None = ""
    with Progress(transient=True, disable=not sys.stdout.isatty()) as progress:
        task = progress.add_task("rewinding", total=total)
        while after is not None:
            page = call_node(state, replace(request, after=after))
            done.add(page)
            progress.advance(task, len(page.keys) + page.unchanged)
            after = page.after
    return done


def _fail_for_problems(tally: _Tally, predicate: str) -> None:
    if tally.problems:
        fail(f"{plural(tally.problems, 'key')} {predicate}: see the reasons above", exits.FAILED)


def _with_time(query: api.PlanRewind, time: str) -> api.PlanRewind:
    """An age is left to the node, because the clock of this machine has not dated the versions."""
    if (seconds := parse_duration(time)) is not None:
        return replace(query, ago_seconds=seconds)
    try:
        return replace(query, to_ms=parse_local_date(time))
    except (ValueError, OverflowError) as error:
        raise click.BadParameter(f"{time!r}: {error}", param_hint="--to") from None


def _describe_goal(query: api.PlanRewind, plan: api.RewindPlan) -> str:
    scope = f"bucket {query.bucket}" + (f", prefix {query.prefix!r}," if query.prefix else "")
    time = (
        f"{_describe_time(plan.to_ms)}, {format_duration((plan.undo_ms - plan.to_ms) / 1000)} ago"
    )
    if query.undo:
        return f"Undo the rewind of {scope} that began at {time}:"
    if query.snapshot:
        return f"Rewind {scope} to the snapshot {query.snapshot} of {time}:"
    return f"Rewind {scope} to {time}:"


def _describe_time(time_ms: int) -> str:
    utc = datetime.fromtimestamp(time_ms / 1000, UTC)
    local = utc.astimezone()
    precision = "milliseconds" if time_ms % 1000 else "seconds"
    text = f"{format_time(time_ms, precision)} UTC"
    return f"{local.isoformat(' ', precision)} ({text})" if local.utcoffset() else text


def _print_ways_on(state: Path | None, request: api.RewindBucket, plan: api.RewindPlan) -> None:
    """Prints the commands that continue and that undo a rewind."""

    def command(*options: str) -> str:
        words = [
            "storectl",
            "bucket",
            "rewind",
            request.bucket,
            *options,
            *address_arguments(state),
        ]
        return escaped(shlex.join(words))

    def to_time(time_ms: int) -> str:
        return f"--to={format_time(time_ms, 'milliseconds').replace(' ', 'T')}Z"

    prefix = [f"--prefix={request.prefix}"] if request.prefix else []
    goal = to_time(request.to_ms)
    if request.snapshot or request.undo:
        goal = f"--undo={request.undo}" if request.undo else f"--to-snapshot={request.snapshot}"
    consent = ["--accept-gaps"] if request.accepts_gaps else []
    again = command(goal, *prefix, *consent, f"--planned={request.planned}")
    print(f"If this is interrupted, continue with:\n  {again}")
    if request.needs_snapshot:
        undo = command(f"--undo={api.name_undo_snapshot(request.planned)}")
        print(f"To undo it within seven days:\n  {undo}", flush=True)
    else:
        undo = command(to_time(plan.undo_ms), *prefix)
        print(f"To undo it, and all that clients write meanwhile:\n  {undo}", flush=True)
