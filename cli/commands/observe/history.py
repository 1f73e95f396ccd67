"""`storectl trace --history`: searches the deletions and changes that the nodes have recorded."""

from datetime import datetime
from pathlib import Path

from msgspec.structs import replace

from cli import exits
from cli.client import call_node
from cli.commands.observe.polling import print_note
from cli.exits import fail
from cli.output.records import format_record
from cli.output.text import print_line
from cluster.admin.api.history import HISTORY_PARTS, GetHistory, HistoryReach
from cluster.base.printable_json import printable_json

_PART_NAMES = {"deletions": "deletions", "buckets": "changes of buckets", "admin": "admin changes"}


def search_history(state: Path | None, request: GetHistory, count: float, *, as_json: bool) -> None:
    """Prints up to `count` records, the newest first, and then what the search has covered.

    Ends the command with an error if a node has not been searched.
    """
    unreachable: dict[str, None] = {}
    problems: dict[str, None] = {}
    while True:
        page = call_node(state, request)
        unreachable |= dict.fromkeys(page.unreachable)
        problems |= dict.fromkeys(page.problems)
        for record in page.records[::-1][: int(min(count, len(page.records)))]:
            print_line(printable_json(record) if as_json else format_record(record, with_date=True))
        count -= len(page.records)
        if page.next_until is None or count <= 0:
            break
        request = replace(request, until=page.next_until)
    if as_json:
        coverage = {"reach": page.reach, "unreachable": [*unreachable], "problems": [*problems]}
        print_line(printable_json({"kind": "coverage", **coverage}))
    else:
        _print_reach(page.reach)
    for problem in problems:
        print_note(problem)
    if unreachable:
        fail(
            f"this leaves out what {', '.join(unreachable)} recorded: no answer", exits.UNAVAILABLE
        )
    if problems:
        fail("the history may lack records", exits.FAILED)


def _print_reach(reaches: list[HistoryReach]) -> None:
    for part in HISTORY_PARTS:
        starts = [reach.since for reach in reaches if reach.part == part]
        if starts:
            print_note(f"the history of {_PART_NAMES[part]} {_describe_starts(starts)}")


def _describe_starts(starts: list[datetime | None]) -> str:
    known = [start for start in starts if start is not None]
    if len(known) < len(starts):
        return "reaches back to an unknown time"
    return f"reaches back to {max(known):%Y-%m-%d %H:%M:%S} UTC"
