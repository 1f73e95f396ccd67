"""`storectl share`: makes a presigned URL for one object."""

import sys
from pathlib import Path
from urllib.parse import urlsplit

import click

from cli import exits
from cli.client import call_node
from cli.commands.options import JSON, STATE, duration_option
from cli.exits import fail
from cli.output.console import show, warn
from cli.output.text import format_time, print_line
from cli.target import find_endpoint
from cluster.admin.api.sharing import MAX_SHARE_SECONDS, CreateShareLink, ShareLink


@click.command("share")
@click.argument("bucket")
@click.argument("key")
@click.option(
    "--upload", is_flag=True, help="Make a URL for a PUT, which creates or replaces the object."
)
@click.option(
    "--version",
    "version_id",
    default="",
    metavar="ID",
    help="Share this version, not the current one.",
)
@duration_option("--expires", "How long the URL works, at most 7d.", "1d")
@STATE
@JSON
def share(
    *,
    bucket: str,
    key: str,
    upload: bool,
    version_id: str,
    expires: int,
    state: Path | None,
    as_json: bool,
) -> None:
    """Print a URL with which anyone can download or upload one object, with your permissions.

    The URL begins with the setting s3.public_url, or else with the address of the node's S3 port.
    """
    if not 0 < expires <= MAX_SHARE_SECONDS:
        fail("--expires must be from 1s to 7d, the limit of a presigned URL", exits.USAGE)
    if upload and version_id:
        fail("an upload creates a new version, so --upload excludes --version", exits.USAGE)
    host = ""
    if state is None:  # the link should name the host by which the operator reaches the node
        host = urlsplit(find_endpoint().url).hostname or ""
    request = CreateShareLink(bucket, key, version_id, "PUT" if upload else "GET", expires, host)
    show(call_node(state, request), _print_link, as_json=as_json)


def _print_link(link: ShareLink) -> None:
    """Prints only the URL on standard output, and never wraps it."""
    print_line(link.url)
    for warning in link.warnings:
        warn(warning)
    print_line(f"It expires at {format_time(link.expires_ms)} UTC.", file=sys.stderr)
