"""`storectl drive`: lists, replaces, adds and retires drives. Any node accepts these commands for any drive."""

from collections import deque
from pathlib import Path

import click
from msgspec.structs import asdict

from cli import exits
from cli.client import call_node
from cli.commands.move_index import drive_move_index
from cli.commands.options import JSON, NO_WAIT, STATE, TARGET_NODE, YES, absolute_drive, confirm
from cli.commands.readmit import drive_readmit
from cli.exits import fail
from cli.output import drives as output
from cli.output.console import WorkLeft, follow_progress, paragraph, print_json, print_warning, show
from cli.output.text import format_size
from cluster.admin.api import drives as api
from cluster.admin.api.healing import GetRepairStatus
from cluster.state.locations import is_url

_STALLED_POLLS = 10  # with the same number of missing shards; then the command looks for the cause


@click.group(commands=[drive_move_index, drive_readmit])
def drive() -> None:
    """List, replace, add and retire drives.

    A drive is named by its path or by the beginning of its id, as `drive list` shows them. If several nodes use a path,
    it means the drive of the node that is asked. Any node accepts commands for the drives of all nodes.
    """


@drive.command("list")
@STATE
@JSON
def drive_list(*, state: Path | None, as_json: bool) -> None:
    """List the drives of all nodes, with their states, repair queues and read/write/checksum errors."""
    show(call_node(state, api.ListDrives()), output.print_drives, as_json=as_json)


@drive.command("info")
@click.argument("name", metavar="DRIVE")
@STATE
@JSON
def drive_info(*, name: str, state: Path | None, as_json: bool) -> None:
    """Show the details of one drive, including the reason for its state."""
    show(call_node(state, api.GetDrive(absolute_drive(name))), output.print_drive, as_json=as_json)


@drive.command("clear-errors")
@click.argument("name", metavar="DRIVE")
@STATE
@JSON
def drive_clear_errors(*, name: str, state: Path | None, as_json: bool) -> None:
    """Set the error counts of a drive to zero.

    Use it when you have removed a cause other than the disk, such as a bad cable. A new disk starts from zero anyway.
    """
    cleared = call_node(state, api.ClearDriveErrors(absolute_drive(name)))
    text = f"The errors of {output.name_drive(cleared)} have been cleared."
    show(cleared, lambda _: paragraph(text), as_json=as_json)


@drive.command("replace")
@click.argument("old", default="")
@click.argument("new", default="")
@click.option(
    "--node",
    default="",
    metavar="NODE",
    help="The node that has the directory NEW. The default is the node of OLD.",
)
@YES
@NO_WAIT
@click.option(
    "--force",
    is_flag=True,
    help="Accept a drive that still works, a directory that is not a mount point, or a machine that has too many "
    "shards of one object.",
)
@click.option(
    "--accept-data-loss",
    is_flag=True,
    help="Proceed even if more drives have been lost than the erasure code tolerates.",
)
@STATE
@JSON
def drive_replace(
    *,
    old: str,
    new: str,
    node: str,
    yes: bool,
    no_wait: bool,
    force: bool,
    accept_data_loss: bool,
    state: Path | None,
    as_json: bool,
) -> None:
    """Replace the failed drive OLD with an empty one, and rebuild its data.

    Without OLD, all failed drives are replaced for which there is an empty one. NEW is an empty directory or a free
    drive. Without NEW, an empty disk that is mounted at the path of OLD is used. A faulty drive can be rebuilt in its
    own directory, and then keeps its shard files.
    """
    new = absolute_drive(new)
    plans = call_node(
        state, api.PlanDriveReplacement(absolute_drive(old), new, node, force, accept_data_loss)
    )
    if not as_json:
        output.print_replacement_plans(plans, may_lose_data=accept_data_loss)
    if not plans.planned:
        fail("no failed drive can be replaced", exits.FAILED if plans.refused else exits.NOT_FOUND)
    confirm(yes=yes)
    begun = [
        call_node(state, api.ReplaceDrive(plan.old.drive, new, node, force, accept_data_loss))
        for plan in plans.planned
    ]
    if not as_json:
        for replacement in begun:
            filling = (
                "gets its share of the data" if replacement.set is None else "is being rebuilt"
            )
            paragraph(
                f"drive {replacement.drive[:8]} has replaced drive {replacement.old[:8]}, and {filling}"
            )
    rebuilt = {replacement.drive for replacement in begun if replacement.set is not None}
    if rebuilt and not no_wait:
        _follow_rebuilds(state, rebuilt, quiet=as_json)
    if as_json:
        rows = {row.drive: asdict(row) for row in call_node(state, api.ListDrives())}
        print_json([asdict(replacement) | rows.get(replacement.drive, {}) for replacement in begun])


@drive.command("add")
@click.argument("directories", nargs=-1, required=True, metavar="DIRECTORY...")
@TARGET_NODE
@YES
@click.option(
    "--force",
    is_flag=True,
    help="Accept a directory that is not a mount point, or a node that depends on the disk of its first drive.",
)
@STATE
@JSON
def drive_add(
    *,
    directories: tuple[str, ...],
    node: str,
    yes: bool,
    force: bool,
    state: Path | None,
    as_json: bool,
) -> None:
    """Add empty directories to a node as drives.

    The node remembers them across restarts. They get their share of the data by
    themselves, or after `layout apply` if the store has no parity.
    """
    if any(map(is_url, directories)):
        fail("a URL can become a drive only at a node's first start, with --drives", exits.USAGE)
    paths = [str(Path(directory).absolute()) if state else directory for directory in directories]
    planned = [call_node(state, api.PlanDriveAddition(path, node, force)) for path in paths]
    if not as_json:
        for plan in planned:
            size = format_size(plan.total_bytes)
            paragraph(f"{plan.directory} ({size}) becomes a drive of node {plan.node_name}")
        if warnings := [plan.warning for plan in planned if plan.warning]:
            print_warning(warnings[0])
    confirm(yes=yes)
    added = [call_node(state, api.AddDrive(path, node, force)) for path in paths]
    if as_json:
        print_json({"added": added})
        return
    for addition in added:
        paragraph(f"drive {addition.drive:.8} is {addition.directory}")


@drive.command("retire")
@click.argument("name", metavar="DRIVE")
@YES
@NO_WAIT
@click.option("--stop", is_flag=True, help="Cancel the retirement, and move the data back.")
@click.option(
    "--force",
    is_flag=True,
    help="Accept that the store survives fewer failures afterwards, or still needs the disk for a state directory.",
)
@STATE
@JSON
def drive_retire(
    *,
    name: str,
    yes: bool,
    no_wait: bool,
    stop: bool,
    force: bool,
    state: Path | None,
    as_json: bool,
) -> None:
    """Move the data of a drive to the other drives, so that it can be removed.

    The drive serves its data until the others have all of it, so no object loses redundancy.
    """
    if stop:
        kept = call_node(state, api.CancelDriveRetirement(absolute_drive(name)))
        text = f"{output.name_drive(kept)} stays in service"
        show([kept], lambda _: paragraph(text), as_json=as_json)
        return
    plan = call_node(state, api.PlanDriveRetirement(absolute_drive(name), force))
    if not as_json:
        output.print_drive_retirement(plan)
    confirm(yes=yes)
    begun = call_node(state, api.RetireDrive(plan.old.drive, force))
    is_over = not no_wait and _follow_retirement(state, plan.old.drive, quiet=as_json)
    if as_json:
        print_json([asdict(begun) | {"is_over": is_over}])
    elif is_over:
        disk = (
            "but its disk still holds the state directory"
            if begun.old.removal_warning
            else "and can be taken out"
        )
        paragraph(
            f"{output.name_drive(begun.old)} is no longer in use, {disk}. Its data was not erased."
        )


def _follow_retirement(state: Path | None, drive_id: str, *, quiet: bool) -> bool:
    """Waits until nothing depends on a drive. Returns False if the operator stops waiting."""

    def poll() -> WorkLeft | None:
        rows = call_node(state, api.ListDrives())
        row = next((row for row in rows if row.drive == drive_id), None)
        if row is None:
            return None
        if row.set is not None and not row.is_retiring:
            fail("the retirement has been cancelled", exits.FAILED)
        if row.state == "leaving":
            return WorkLeft("waiting until the other drives have all its data")
        return WorkLeft("moving its data" if row.set is not None else "removing it from its node")

    return follow_progress(poll, "the other drives have all its data", quiet=quiet)


def _follow_rebuilds(state: Path | None, drive_ids: set[str], *, quiet: bool) -> None:
    """Waits until the new drives vote and have all their shards, or until the operator stops waiting."""
    recent = deque[int](maxlen=_STALLED_POLLS)

    def poll() -> WorkLeft | None:
        rows = [row for row in call_node(state, api.ListDrives()) if row.drive in drive_ids]
        placed = {row.drive for row in rows if row.state not in {"free", "leaving"}}
        if placed != drive_ids:
            fail(
                "the new drive has lost its position: `storectl layout history` shows why",
                exits.FAILED,
            )
        unfinished = [row for row in rows if not row.is_complete]
        missing = sum(row.missing_shards or 0 for row in rows)
        recent.append(missing)
        is_stalled = recent.count(missing) == _STALLED_POLLS
        # A rebuild also ends without the objects that are damaged beyond repair (I35).
        if missing and (is_stalled or not unfinished):
            recent.clear()
            if call_node(state, GetRepairStatus()).lost:
                fail(
                    "some objects cannot be repaired now: `storectl heal status` lists them. All other data is rebuilt "
                    "regardless. Bring their drives back, or delete them with `storectl heal give-up`",
                    exits.FAILED,
                )
        return output.describe_rebuild(unfinished[0]) if unfinished else None

    subject = "drive has all its" if len(drive_ids) == 1 else "drives have all their"
    follow_progress(poll, f"the new {subject} data", quiet=quiet)
