"""`storectl object find`: finds the keys of a bucket that contain a text."""

import sys
from pathlib import Path

import click
from msgspec.structs import replace

from cli import exits
from cli.client import call_node
from cli.commands.options import STATE
from cli.exits import fail
from cli.output.text import escaped, format_size, format_time, print_line
from cluster.admin.api.search import FindObjects, FoundObject
from cluster.base.printable_json import printable_json


@click.command("find")
@click.argument("bucket")
@click.argument("text")
@click.option("--prefix", default="", help="Search only in what follows this prefix.")
@click.option("--deleted", is_flag=True, help="Also find keys that have only older versions.")
@STATE
@click.option("--json", "as_json", is_flag=True, help="Print each match as one line of JSON.")
def object_find(
    *, bucket: str, text: str, prefix: str, deleted: bool, state: Path | None, as_json: bool
) -> None:
    """Find the keys that contain TEXT, in any case and in all directories.

    It scans the bucket, and prints the matches as they come. Times are in UTC. The status is 5 if there is none.
    """
    request = FindObjects(bucket, text, prefix, with_deleted=deleted)
    has_match = False
    while True:
        page = call_node(state, request)
        for found in page.objects:
            has_match = True
            print_line(printable_json(found) if as_json else _format_match(found))
        sys.stdout.flush()
        if page.cursor is None:
            break
        request = replace(request, cursor=page.cursor)
    if not has_match:
        fail(f"no key in {bucket}/{prefix} contains {text!r}", exits.NOT_FOUND)


def _format_match(found: FoundObject) -> str:
    size = "deleted" if found.size is None else format_size(found.size)
    return f"{format_time(found.modified_ms)}  {size:>10}  {escaped(found.key)}"
