"""`storectl cluster status` and `object`: show the state of the cluster, and of an object."""

import sys
import time
from contextlib import suppress
from pathlib import Path

import click

from cli import exits
from cli.client import call_node
from cli.commands.data.find import object_find
from cli.commands.options import JSON, STATE
from cli.output.console import show
from cli.output.status import print_cluster_status, print_object
from cluster.admin.api.status import ClusterStatus, GetClusterStatus, InspectObject

_WATCH_SECONDS = 2.0


@click.command("status")
@click.option("--watch", is_flag=True, help="Refresh the status every two seconds until Ctrl-C.")
@STATE
@JSON
def cluster_status(*, watch: bool, state: Path | None, as_json: bool) -> None:
    """Show nodes and drives, how many losses they tolerate, the repair queue and warnings.

    The exit status is 6 if a quorum is lost, and 1 if the node is not ready for another reason, objects are
    unreadable, or a tier has lost copies.
    """
    status = call_node(state, GetClusterStatus())
    show(status, print_cluster_status, as_json=as_json)
    if not watch:
        sys.exit(_exit_status(status))
    with suppress(KeyboardInterrupt):
        while True:
            sys.stdout.flush()  # the reader of a pipe gets each status at once
            time.sleep(_WATCH_SECONDS)  # noqa: TID251 - no event loop runs in this command
            status = call_node(state, GetClusterStatus())
            click.clear()  # does nothing unless the output is a terminal
            show(status, print_cluster_status, as_json=as_json)


def _exit_status(status: ClusterStatus) -> int:
    if not status.has_quorum:
        return exits.UNAVAILABLE
    # After a forced recovery a partition may have its quorum, and still too few drives to decode its objects.
    has_too_few_drives = status.tolerates.read_drives == -1
    has_lost_copies = any(tier.lost for tier in status.tiers or ())
    is_readable = not (has_too_few_drives or status.unreadable.objects or has_lost_copies)
    return exits.OK if status.ready and is_readable else exits.FAILED


@click.group("object")
def object_group() -> None:
    """Find and inspect objects."""


object_group.add_command(object_find)


@object_group.command("inspect")
@click.argument("bucket")
@click.argument("key")
@STATE
@JSON
def object_inspect(*, bucket: str, key: str, state: Path | None, as_json: bool) -> None:
    """Show the metadata and placement of an object, and the state of each shard."""
    show(call_node(state, InspectObject(bucket, key)), print_object, as_json=as_json)
