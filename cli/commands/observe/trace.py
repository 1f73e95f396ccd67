"""`storectl trace`: prints requests, admin operations and log events as they happen, or searches those of the past."""

import math
import sys
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, get_args

import click
from click.core import ParameterSource
from msgspec.structs import replace

from cli import exits
from cli.client import call_node
from cli.commands.observe.history import search_history
from cli.commands.observe.polling import note_silent_nodes, poll_node, print_note
from cli.commands.options import STATE, parse_duration, parse_local_date
from cli.exits import fail
from cli.output.records import format_record
from cli.output.text import print_line
from cluster.admin.api.feed import LOG_LEVELS, FeedKind, FeedRecord, GetFeed, RequestRecord
from cluster.admin.api.history import GetHistory
from cluster.base.printable_json import printable_json

_POLL_SECONDS = 0.5
_RECENT = 100  # records with which --recent begins
_PAGE = 5000  # records in one response
_ONLY_LIVE = ("kinds", "errors", "min_seconds", "level", "recent", "request_id")
_TIME_HELP = "an age such as 2h, or a date such as '2026-03-01 14:30' in this machine's time zone."


def _parse_time(_context: click.Context, _option: click.Parameter, text: str | None) -> Any:
    if text is None:
        return None
    try:
        if (seconds := parse_duration(text)) is not None:
            return datetime.now(UTC) - timedelta(seconds=seconds)  # noqa: TID251 - no runtime here
        return datetime.fromtimestamp(parse_local_date(text) / 1000, UTC)
    except (ValueError, OverflowError) as error:
        raise click.BadParameter(f"{text!r}: {error}") from None


@click.command("trace")
@click.option(
    "--kind",
    "kinds",
    multiple=True,
    type=click.Choice(get_args(FeedKind)),
    default=("request", "admin"),
    show_default=True,
    help="What to show. `admin` means changes and refusals. It can be repeated.",
)
@click.option(
    "--node", default="", metavar="NODE", help="Only what this node has served or logged."
)
@click.option("--bucket", default="", help="Only requests to this bucket.")
@click.option("--prefix", default="", help="Only requests for keys with this prefix.")
@click.option("--operation", default="", help="Only this S3 operation, admin action or log event.")
@click.option("--caller", default="", help="Only this user, account, access key or address.")
@click.option("--errors", is_flag=True, help="Only failures, and log events from `warning` up.")
@click.option(
    "--slower-than",
    "min_seconds",
    type=click.FloatRange(0),
    default=0.0,
    metavar="SECONDS",
    help="Only what took at least this long.",
)
@click.option(
    "--level",
    type=click.Choice(LOG_LEVELS),
    default="debug",
    help="The lowest level of log events.",
)
@click.option("--text", default="", help="Only records that contain this text in any field.")
@click.option(
    "--recent", is_flag=True, help="Begin with up to 100 records that the nodes still have."
)
@click.option(
    "--request",
    "request_id",
    default="",
    metavar="ID",
    help="Show the recent failed or slow request with this x-amz-request-id, and exit.",
)
@click.option(
    "--history",
    is_flag=True,
    help="Search the recorded deletions, changes of buckets and admin changes, the newest first, and exit.",
)
@click.option("--since", metavar="TIME", callback=_parse_time, help=f"With --history: {_TIME_HELP}")
@click.option("--until", metavar="TIME", callback=_parse_time, help="With --history: like --since.")
@click.option("--count", type=click.IntRange(1), help="Exit after this many records.")
@STATE
@click.option("--json", "as_json", is_flag=True, help="Print each record as one line of JSON.")
def trace(
    *, history: bool, count: int | None, state: Path | None, as_json: bool, **options: Any
) -> None:
    """Show the requests of all nodes as they end, until Ctrl-C. Times are in UTC.

    A denied request shows the statement that has denied it, and a slow one what it has waited for.
    """
    if history:
        _refuse_options(_ONLY_LIVE, "cannot be used with --history")
        if options["since"] and options["until"] and options["since"] > options["until"]:
            raise click.UsageError("--since must be earlier than --until")
        filters = {name: value for name, value in options.items() if name not in _ONLY_LIVE}
        search_history(state, GetHistory(**filters), count or math.inf, as_json=as_json)
        return
    _refuse_options(("since", "until"), "needs --history")
    filters = {name: value for name, value in options.items() if name in GetFeed.__struct_fields__}
    request = GetFeed(limit=_PAGE, **filters)
    if options["request_id"]:
        _refuse_options(("text", "kinds"), "cannot be used with --request")
        _print_request(state, request, options["request_id"].strip().upper(), as_json=as_json)
    else:
        _follow(state, request, count or math.inf, recent=options["recent"], as_json=as_json)


def _refuse_options(names: tuple[str, ...], why: str) -> None:
    context = click.get_current_context()
    for option in context.command.params:
        is_given = context.get_parameter_source(option.name) is ParameterSource.COMMANDLINE
        if option.name in names and is_given:
            raise click.UsageError(f"{option.opts[0]} {why}")


def _print_request(state: Path | None, request: GetFeed, request_id: str, *, as_json: bool) -> None:
    page = call_node(state, replace(request, kinds=("request",), text=request_id))
    for record in page.records:
        if isinstance(record, RequestRecord) and record.request_id == request_id:
            _print_record(record, as_json=as_json)
            return
    if page.unreachable:
        silent = ", ".join(page.unreachable)
        fail(f"the request may be known to {silent}, which did not answer", exits.UNAVAILABLE)
    fail(
        f"no node has the request {request_id}. Each keeps its latest failed and slow requests until it restarts",
        exits.NOT_FOUND,
    )


def _follow(
    state: Path | None, request: GetFeed, left: float, *, recent: bool, as_json: bool
) -> None:
    unreachable = list[str]()
    page = call_node(state, replace(request, limit=_RECENT if recent else 0))
    print_note("tracing; press Ctrl-C to stop")
    with suppress(KeyboardInterrupt):
        while True:
            unreachable = note_silent_nodes(unreachable, page.unreachable)
            if page.skipped:
                print_note(
                    f"at least {page.skipped} records were skipped: use filters, or the audit log"
                )
            for record in page.records:
                _print_record(record, as_json=as_json)
                left -= 1
                if left == 0:
                    return
            sys.stdout.flush()
            time.sleep(_POLL_SECONDS)  # noqa: TID251 - a command has no event loop
            page = poll_node(state, replace(request, cursor=page.cursor))


def _print_record(record: FeedRecord, *, as_json: bool) -> None:
    print_line(printable_json(record) if as_json else format_record(record))
