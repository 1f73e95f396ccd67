"""Commands about drives: see them, replace a dead one, add new ones, and empty one that shall go."""

from operator import itemgetter
from pathlib import Path

import click

from cli import exits
from cli.asking import ask, show, tell
from cli.commands.drive_progress import follow_filling
from cli.commands.readmit import drive_readmit
from cli.disks import name_disk, workers_of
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
    workers = workers_of(state)
    old, new = name_disk(old, workers), name_disk(new, workers)
    found = [
        ask(
            worker.state,
            "/drive/replace",
            old=worker.part_of(old),
            new=worker.part_of(new),
            **options,
        )
        for worker in workers
    ]
    plans = [
        (worker, one)
        for worker, answer in zip(workers, found, strict=True)
        for one in answer["planned"]
    ]
    # Every worker has a plan for a drive that a spare can replace. That of the drive's own worker counts, if it is
    # here.
    plans.sort(key=lambda plan: plan[1]["is_local"])
    planned = list({one["old"]["drive"]: (worker, one) for worker, one in plans}.values())
    possible = {one["old"]["drive"] for _, one in planned}
    # The drive's own worker knows the real reason, so its answer comes last.
    refusals = sorted(
        (row for answer in found for row in answer["refused"]), key=itemgetter("is_own")
    )
    refused = {row["drive"]: row for row in refusals if row["drive"] not in possible}
    if not as_json:
        render_drives.replacements(
            [one for _, one in planned], list(refused.values()), may_lose_data=accept_data_loss
        )
    if not planned:
        fail("no dead drive can be replaced", exits.FAILED if refused else exits.NOT_FOUND)
    confirm(yes=yes)
    begun = [
        tell(
            worker.state,
            "/drive/replace",
            old=one["old"]["drive"],
            new=worker.part_of(new),
            **options,
        )
        for worker, one in planned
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
    options, workers = {"force": "yes"} if force else {}, workers_of(state)
    named = [
        (worker, worker.part_of(name_disk(folder, workers)))
        for folder in folders
        for worker in workers
    ]
    checked = [ask(worker.state, "/drive/add", folder=part, **options) for worker, part in named]
    if not as_json:
        render_drives.adding(checked)
    confirm(yes=yes)
    added = [tell(worker.state, "/drive/add", folder=part, **options) for worker, part in named]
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
    workers = workers_of(state)
    disk = name_disk(name, workers)
    if stop:
        kept = [tell(worker.state, "/drive/keep", drive=worker.part_of(disk)) for worker in workers]
        show(kept, render_drives.kept, as_json=as_json)
        return
    planned = [ask(worker.state, "/drive/retire", drive=worker.part_of(disk)) for worker in workers]
    if not as_json:
        render_drives.retirement(planned)
    confirm(yes=yes)
    begun = [tell(worker.state, "/drive/retire", drive=worker.part_of(disk)) for worker in workers]
    done = []
    for one in begun:
        is_over = one["drive"] is None
        if not is_over and not no_wait:
            is_over = follow_filling(state, one["drive"], quiet=as_json)
        done.append(one | {"is_over": is_over})
    show(done, render_drives.retired, as_json=as_json)


def confirm(*, yes: bool) -> None:
    """Asks whether to go on. Ends the command if the operator does not want to, or cannot be asked."""
    if yes:
        return
    try:
        if not click.confirm("Go on?", err=True):
            fail("nothing was changed", exits.FAILED)
    except click.Abort:
        fail("nothing was changed; --yes does not ask", exits.USAGE)
