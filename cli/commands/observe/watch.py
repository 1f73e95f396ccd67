"""`storectl watch`: prints the events of a bucket as they happen."""

import math
import sys
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from cli.client import call_node
from cli.commands.observe.polling import note_silent_nodes, poll_node, print_note
from cli.commands.options import STATE
from cli.output.text import escaped, format_size, print_line
from cluster.base.printable_json import printable_json
from ext.notifications.api import WATCH_POLL_SECONDS, ObjectEvent, WatchBucket


@click.command("watch")
@click.argument("bucket")
@click.option("--prefix", default="", help="Only keys with this prefix.")
@click.option("--suffix", default="", help="Only keys with this suffix.")
@click.option(
    "--event",
    "events",
    multiple=True,
    help="Only events of this type, such as 's3:ObjectCreated:*'. May be repeated.",
)
@click.option("--count", type=click.IntRange(1), help="Exit after this many events.")
@STATE
@click.option("--json", "as_json", is_flag=True, help="Print each event as one line of JSON.")
def watch(*, count: int | None, state: Path | None, as_json: bool, **filters: Any) -> None:
    """Show the changes of a bucket as they happen on any node, until Ctrl-C. Times are in UTC.

    The bucket needs no rule. Events can be missed if a node fails, so programs should use a target instead.
    """
    request = WatchBucket(**filters)
    left = count or math.inf
    unreachable = list[str]()
    page = call_node(state, request)
    print_note("watching; press Ctrl-C to stop")
    with suppress(KeyboardInterrupt):
        while True:
            unreachable = note_silent_nodes(unreachable, page.unreachable)
            if page.skipped:
                print_note(f"at least {page.skipped} events were skipped: use filters, or a target")
            for event in page.events:
                print_line(printable_json(event) if as_json else _format_event(event))
                left -= 1
                if left == 0:
                    return
            sys.stdout.flush()
            time.sleep(WATCH_POLL_SECONDS)  # noqa: TID251 - a command has no event loop
            page = poll_node(state, replace(request, cursor=page.cursor))


def _format_event(event: ObjectEvent) -> str:
    words = (
        datetime.fromtimestamp(event.time_ms / 1000, UTC).time().isoformat("milliseconds"),
        f"{event.name} {event.bucket}/{event.key}",
        "" if event.size is None else format_size(event.size),
        f"version {event.version_id}" if event.version_id else "",
        event.principal + (f"@{event.remote}" if event.remote else ""),
    )
    return escaped("  ".join(filter(None, words)))
