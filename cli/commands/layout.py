"""`storectl layout`: shows and changes where data is placed, and with which erasure code."""

from functools import partial
from pathlib import Path

import click
from msgspec.structs import asdict

from cli import exits
from cli.client import call_node
from cli.commands.options import JSON, NO_WAIT, STATE, YES, absolute_drive, confirm
from cli.exits import fail
from cli.output import topology as output
from cli.output.console import WorkLeft, follow_progress, paragraph, print_json, show
from cli.output.layout_plan import print_code_plan, print_layout_plan
from cli.output.status import format_code_change
from cli.output.text import parse_size
from cluster.admin.api import layout as api
from cluster.admin.api.layout_plan import ChangeCode, ImaginedDrive, PlanCode, PlanLayout
from cluster.admin.api.status import GetClusterStatus


@click.group()
def layout() -> None:
    """Show where data is placed, plan for drives, and change the erasure code."""


@layout.command("show")
@STATE
@JSON
def layout_show(*, state: Path | None, as_json: bool) -> None:
    """Show which nodes hold the objects and the cluster's configuration, and where drives are unused."""
    show(call_node(state, api.GetLayout()), output.print_layout, as_json=as_json)


@layout.command("plan")
@click.option(
    "--add", multiple=True, metavar="NODE:SIZE", help="Assume a further drive, such as store4:4TB."
)
@click.option("--remove", multiple=True, metavar="DRIVE", help="Assume that this drive is retired.")
@STATE
@JSON
def layout_plan(
    *, add: tuple[str, ...], remove: tuple[str, ...], state: Path | None, as_json: bool
) -> None:
    """Show the usable space and the tolerance with all drives in use, or with other drives.

    Nothing is changed. A NODE that does not exist stands for a new machine.
    """
    request = PlanLayout(tuple(map(_parse_drive, add)), tuple(map(absolute_drive, remove)))
    show(call_node(state, request), print_layout_plan, as_json=as_json)


def _parse_drive(text: str) -> ImaginedDrive:
    node, _, size = text.rpartition(":")
    if not node:
        raise click.BadParameter(
            f"{text!r} is not NODE:SIZE, such as store4:4TB", param_hint="--add"
        )
    try:
        return ImaginedDrive(node, parse_size(size))
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--add") from error


@layout.command("apply")
@YES
@STATE
@JSON
def layout_apply(*, yes: bool, state: Path | None, as_json: bool) -> None:
    """Begin to move data to all new drives now.

    A store with parity does this by itself. One without parity waits for this command, because each further drive makes
    a loss of data more likely. So does a store whose usable space a small new machine would greatly reduce.
    """
    if not as_json:
        paragraph("All new drives get their share of the data, while clients continue to work.")
    confirm(yes=yes)
    text = "the new drives are being filled: `storectl layout show` shows the progress"
    show(call_node(state, api.ApplyLayout()), lambda _: paragraph(text), as_json=as_json)


@layout.command("code")
@click.argument("code", metavar="K+M")
@click.option("--dry-run", is_flag=True, help="Only show what the change would do.")
@click.option(
    "--force", is_flag=True, help="Accept that the store survives fewer failures afterwards."
)
@YES
@NO_WAIT
@STATE
@JSON
def layout_code(
    *,
    code: str,
    dry_run: bool,
    force: bool,
    yes: bool,
    no_wait: bool,
    state: Path | None,
    as_json: bool,
) -> None:
    """Change the erasure code of the whole store, such as to 4+2, while it serves.

    Objects are stored as K data shards and M parity shards, each on a drive of its own. New writes get the new code
    first, and stored objects are rewritten in the background. To go back, change to the old code at any time.
    """
    plan = call_node(state, PlanCode(code, force))
    if dry_run or not as_json:
        show(plan, print_code_plan, as_json=as_json)
    if dry_run:
        return
    confirm(yes=yes)
    plan = call_node(state, ChangeCode(code, force))
    is_over = not no_wait and follow_progress(
        partial(_poll_code_change, state, plan.code),
        f"all objects have the code {plan.code}",
        quiet=as_json,
        shown_by="storectl cluster status",
    )
    if as_json:
        print_json(asdict(plan) | {"is_over": is_over})
    elif no_wait:
        paragraph("The code is being changed: `storectl cluster status` shows the progress.")


def _poll_code_change(state: Path | None, code: str) -> WorkLeft | None:
    status = call_node(state, GetClusterStatus())
    change = status.code_change
    target = status.code if change is None else change.code
    if target != code:
        fail(f"another command has changed the code to {target} meanwhile", exits.FAILED)
    if change is None:
        return None
    return WorkLeft(format_code_change(change), change.progress.left_bytes)


@layout.command("history")
@STATE
@JSON
def layout_history(*, state: Path | None, as_json: bool) -> None:
    """Show the last hundred changes of the layout."""
    show(call_node(state, api.ListLayoutHistory()), output.print_history, as_json=as_json)
