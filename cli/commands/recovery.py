"""Commands for a cluster that has lost its quorum for good: force a recovery, and resume garbage collection."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click

from cli import exits
from cli.asking import ask, show, tell
from cli.exits import fail
from cli.options import JSON, STATE
from cli.output.escaping import escaped
from cli.output.table import paragraph, short_id, table

_VERDICTS = {
    "none": "No acknowledged write or deletion is undone: the survivors include a read quorum of every set.",
    "deletions": (
        "Acknowledged deletions MAY BE UNDONE: drives that were rolled back may bring deleted keys back. No "
        "acknowledged write is undone, because the intact drives include a read quorum of every set."
    ),
    "writes": (
        "Acknowledged writes and deletions MAY BE UNDONE: the intact drives are fewer than a read quorum, so a change "
        "may have reached only drives that are lost or rolled back. Such changes cannot be listed. In the system set "
        "they concern buckets, users, keys and policies."
    ),
}
_MAY_UNDO = {"none": "nothing", "deletions": "deletions", "writes": "writes and deletions"}


@click.command("recover")
@click.option("--dry-run", is_flag=True, help="Show what would be lost, and change nothing.")
@click.option(
    "--old-members-stopped",
    "is_confirmed",
    is_flag=True,
    help="Do not ask: the lost nodes are stopped and will stay so, and the listed losses are accepted.",
)
@STATE
@JSON
def recover(*, dry_run: bool, is_confirmed: bool, state: Path | None, as_json: bool) -> None:
    """Make a cluster writable again that has lost its quorum for good. This is the last resort.

    First start every node that can still be started, then run this on one of them. All nodes and drives that do not
    answer are given up for good, and the others go on with reduced quorums until `drive replace` or `node retire` has
    replaced them. Drives that were rolled back are taken back into service. Garbage collection pauses until `cluster
    resume-gc`.

    Before it changes anything, the command lists the objects that cannot be decoded, and says whether acknowledged
    writes or deletions may be undone. It can be repeated after an interruption.
    """
    plan = ask(state, "/recovery")
    if plan is None:
        steps = {} if dry_run else tell(state, "/recovery/finish")
        show({"outcome": "recovered before", **steps}, _show_outcome, as_json=as_json)
        return
    if as_json:
        plan["undecodable"] = list(_list_undecodable(state, plan))
    else:
        _show_plan(plan, _list_undecodable(state, plan))
    if dry_run:
        show(plan | {"outcome": "dry run"}, _show_outcome, as_json=as_json)
        return
    if not is_confirmed:
        _confirm()
    done = tell(state, "/recovery", survivors=plan["survivors"])
    show(plan | done | {"outcome": "recovered"}, _show_outcome, as_json=as_json)


@click.command("resume-gc")
@STATE
@JSON
def resume_collection(*, state: Path | None, as_json: bool) -> None:
    """Resume garbage collection on all nodes after `cluster recover`.

    Data that no object refers to is then removed for good. Check the store first: after a recovery that
    may have undone writes, that data may be all that is left of them.
    """
    done = tell(state, "/recovery/resume-gc")
    show(done | {"outcome": "resumed"}, _show_outcome, as_json=as_json)


def _list_undecodable(state: Path | None, plan: dict[str, Any]) -> Iterator[dict[str, Any]]:
    for one in plan["sets"]:
        start = None if one["set"] == "system" else ""
        while start is not None:
            query = {"set": str(one["set"]), "start": start, "survivors": plan["survivors"]}
            page = ask(state, "/recovery/undecodable", **query)
            yield from page["objects"]
            start = page["next"]


def _confirm() -> None:
    click.echo(
        "A lost node that still runs somewhere could serve clients from a second copy of the store.\n"
        "Make sure that the lost nodes are stopped, and stay so. This step cannot be undone.",
        err=True,
    )
    try:
        if click.prompt('Type "stopped" to go on', err=True) != "stopped":
            fail("nothing was changed", exits.FAILED)
    except click.Abort:
        fail("nothing was changed; --old-members-stopped does not ask", exits.USAGE)


def _show_plan(plan: dict[str, Any], undecodable: Iterator[dict[str, Any]]) -> None:
    for row in plan["lost_nodes"]:
        paragraph(f"Node {row['name']} and its drives are given up for good: {row['reason']}")
    excluded = {row["node"] for row in plan["lost_nodes"]}
    for row in plan["lost_drives"]:
        if row["node"] not in excluded:
            paragraph(f"{_name_drive(row)} is given up for good: {row['reason']}")
    for row in plan["rolled_back_drives"]:
        paragraph(f"{_name_drive(row)} was rolled back, and is taken back as it is.")
    click.echo()
    rows = [
        (
            one["set"], f"{one['surviving']} of {one['drives']}", one["intact_voters"],
            one["read_quorum"], _MAY_UNDO[one["may_undo"]],
        )
        for one in plan["sets"]
    ]  # fmt: skip
    table(("set", "drives left", "intact voters", "read quorum", "may be undone"), rows)
    click.echo()
    count = 0
    for count, row in enumerate(undecodable, 1):  # noqa: B007 - the last number is the total
        version = f" (version {row['version_id']})" if row["version_id"] else ""
        name = escaped(f"{row['bucket']}/{row['key']}{version}")
        click.echo(f"cannot be decoded: {name}: {row['shards']} of {row['needed']} shards")
    paragraph(
        f"Objects that cannot be decoded: {count:,}. They stay listed until they are deleted or overwritten."
        if count
        else "Every object that the survivors know of can be decoded."
    )
    risks = {one["may_undo"] for one in plan["sets"]}
    paragraph(next(_VERDICTS[risk] for risk in reversed(_VERDICTS) if risk in risks))
    for one in plan["sets"]:
        if not one["surviving"]:
            paragraph(
                f"No drive of set {one['set']} is left: all its keys are lost, and cannot be listed. Requests for "
                "them, and listings of their buckets, fail until the set has a new drive."
            )


def _name_drive(row: dict[str, Any]) -> str:
    return f"Drive {short_id(row['drive'])} of {row['node_name']} ({row['path']})"


def _show_outcome(done: dict[str, Any]) -> None:
    texts = {
        "dry run": "This was a dry run: nothing was changed.",
        "recovered": "The survivors have a quorum again. They may tolerate no further loss until the rest is done.",
        "recovered before": "A forced recovery has restored the quorum already: nothing more needs to be forced.",
        "resumed": "Garbage collection is running.",
    }
    paragraph(texts[done["outcome"]])
    for step in done.get("next_steps", ()):
        paragraph(step, mark="next: ")
