"""Commands about drives: see them, replace a dead one, add new ones, and empty one that shall go."""

from pathlib import Path

import click

from cli import exits
from cli.asking import ask, show, tell
from cli.commands.drive_progress import follow_filling
from cli.commands.readmit import drive_readmit
from cli.exits import fail
from cli.options import JSON, STATE
from cli.output import drives as render_drives

YES = click.option("--yes", is_flag=True, help="Do not ask.")
NO_WAIT = click.option(
    "--no-wait",
    is_flag=True,
    help="Return when it has begun: it goes on by itself, also over restarts.",
)


@click.group()
def drive() -> None:
    """See the drives, replace a dead one, add new ones, and empty one that shall go."""


drive.add_command(drive_readmit)


@drive.command("list")
@STATE
@JSON
def drive_list(*, state: Path | None, as_json: bool) -> None:
    """All drives of the cluster: where they are, what they do, and how many shards each lacks."""
    show(ask(state, "/drives"), render_drives.drives, as_json=as_json)


@drive.command("replace")
@click.argument("old", default="")
@click.argument("new", default="")
@YES
@NO_WAIT
@click.option(
    "--force",
    is_flag=True,
    help="Also a drive that works, a folder that is no mount point, or a machine that has many drives of the set.",
)
@click.option(
    "--accept-data-loss",
    is_flag=True,
    help="Also where the set has lost more drives than its code survives.",
)
@STATE
@JSON
def drive_replace(
    *,
    old: str,
    new: str,
    yes: bool,
    no_wait: bool,
    force: bool,
    accept_data_loss: bool,
    state: Path | None,
    as_json: bool,
) -> None:
    """Let an empty drive take the place of the dead drive OLD, and fill it from the others.

    OLD is an id or a path, as `drive list` shows them; without it, all dead drives are replaced for which there are
    empty ones. NEW is an empty folder of this node, or a free drive; without it, it is the empty disk that lies in
    OLD's place, or else a free drive. A faulty drive can be rebuilt in its own directory, and then keeps its shards.
    """
    options = {"force": "yes"} if force else {}
    options |= {"accept_data_loss": "yes"} if accept_data_loss else {}
    new = _absolute(new)
    found = ask(state, "/drive/replace", old=_absolute(old), new=new, **options)
    planned, refused = found["planned"], found["refused"]
    if not as_json:
        render_drives.replacements(planned, refused, may_lose_data=accept_data_loss)
    if not planned:
        fail("no dead drive can be replaced", exits.FAILED if refused else exits.NOT_FOUND)
    confirm(yes=yes)
    begun = [
        tell(state, "/drive/replace", old=one["old"]["drive"], new=new, **options)
        for one in planned
    ]
    for one in begun:
        if not as_json:
            render_drives.replaced(one)
        if not no_wait:
            follow_filling(state, one["drive"], quiet=as_json)
    if as_json:
        rows = {row["drive"]: row for row in ask(state, "/drives")}
        show([one | rows.get(one["drive"], {}) for one in begun], lambda _: None, as_json=True)


@drive.command("add")
@click.argument("folders", nargs=-1, required=True, metavar="FOLDER...")
@YES
@click.option("--force", is_flag=True, help="Also a folder that is no mount point.")
@STATE
@JSON
def drive_add(
    *, folders: tuple[str, ...], yes: bool, force: bool, state: Path | None, as_json: bool
) -> None:
    """Take empty folders into this node as drives, also for later starts.

    As soon as free drives make a whole set, they form one. Until then they wait as spares, for `drive replace`.
    """
    options, named = {"force": "yes"} if force else {}, [_absolute(folder) for folder in folders]
    checked = [ask(state, "/drive/add", folder=part, **options) for part in named]
    if not as_json:
        render_drives.adding(checked)
    confirm(yes=yes)
    added = [tell(state, "/drive/add", folder=part, **options) for part in named]
    show({"added": added, "plan": ask(state, "/layout/plan")}, render_drives.added, as_json=as_json)


@drive.command("retire")
@click.argument("name", metavar="DRIVE")
@YES
@NO_WAIT
@click.option("--stop", is_flag=True, help="Keep the drive, if its place has not moved yet.")
@STATE
@JSON
def drive_retire(
    *, name: str, yes: bool, no_wait: bool, stop: bool, state: Path | None, as_json: bool
) -> None:
    """Empty a drive that works: its place moves to a free drive, while clients go on.

    The old drive serves its data until the new one has all of it.
    """
    disk = _absolute(name)
    if stop:
        kept = [tell(state, "/drive/keep", drive=disk)]
        show(kept, render_drives.kept, as_json=as_json)
        return
    planned = [ask(state, "/drive/retire", drive=disk)]
    if not as_json:
        render_drives.retirement(planned)
    confirm(yes=yes)
    begun = [tell(state, "/drive/retire", drive=disk)]
    done = []
    for one in begun:
        is_over = one["drive"] is None
        if not is_over and not no_wait:
            is_over = follow_filling(state, one["drive"], quiet=as_json)
        done.append(one | {"is_over": is_over})
    show(done, render_drives.retired, as_json=as_json)


def _absolute(text: str) -> str:
    """Makes the path of a directory absolute. The id of a drive stays as it is."""
    return str(Path(text).absolute()) if "/" in text or (text and Path(text).is_dir()) else text


def confirm(*, yes: bool) -> None:
    """Asks whether to go on. Ends the command if the operator does not want to, or cannot be asked."""
    if yes:
        return
    try:
        if not click.confirm("Go on?", err=True):
            fail("nothing was changed", exits.FAILED)
    except click.Abort:
        fail("nothing was changed; --yes does not ask", exits.USAGE)
