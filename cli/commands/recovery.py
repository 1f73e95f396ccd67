"""Commands for a cluster without a write quorum: serve reads, force a recovery, and resume garbage collection."""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
from msgspec.structs import asdict

from cli import exits
from cli.client import call_node
from cli.commands.options import JSON, NAMED_STATE, STATE
from cli.exits import fail
from cli.output.console import paragraph, print_warning, short_id, show, table
from cli.output.text import print_line
from cluster.admin.api import recovery as api

# The survivors cannot know of a second history.
_UNLESS = (
    "But if the other drives have ever served without these, after an earlier forced recovery or a restore, all that "
    "clients changed there IS UNDONE."
)
# By what a recovery may undo, from the least to the worst.
_VERDICTS = {
    "none": f"The survivors include a read quorum for all data, so no acknowledged change is undone. {_UNLESS}",
    "deletions": (
        "Acknowledged deletions MAY BE UNDONE: drives that were rolled back may bring deleted keys back. No "
        "acknowledged write is undone, because the intact drives include a read quorum for all data. "
        f"{_UNLESS}"
    ),
    "writes": (
        "Acknowledged writes and deletions MAY BE UNDONE: the intact drives are fewer than a read quorum, so a change "
        "may have reached only drives that are lost or rolled back. Such changes cannot be listed. In the "
        "configuration, they concern buckets, users, keys and policies."
    ),
}
_MAY_UNDO = {"none": "nothing", "deletions": "deletions", "writes": "writes and deletions"}


@click.command("serve-reads")
@STATE
@JSON
def serve_reads(*, state: Path | None, as_json: bool) -> None:
    """Serve reads after a start without a write quorum.

    This gives up nothing, and applies to the nodes that are up, until they stop. If the missing drives have ever served
    without the present ones, clients get outdated and deleted objects.
    """
    nodes = call_node(state, api.ServeReads())
    show(nodes, _show_serving, as_json=as_json)
    if nodes.waiting:
        fail("not all nodes that are up can serve reads", exits.UNAVAILABLE)


def _show_serving(nodes: api.ServingNodes) -> None:
    for name in nodes.serving:
        paragraph(f"Node {name} serves reads until it stops.")
    for name, reason in nodes.waiting.items():
        paragraph(f"Node {name} does not serve yet, because {reason}")
    for name in nodes.unreachable:
        paragraph(f"Node {name} was not reached.")


@click.command("recover")
@click.option("--dry-run", is_flag=True, help="Show what would be lost, and change nothing.")
@click.option(
    "--old-members-stopped",
    "is_confirmed",
    is_flag=True,
    help="Confirm that the lost nodes are stopped and will stay stopped, and accept the listed losses.",
)
@NAMED_STATE
@JSON
def recover(*, dry_run: bool, is_confirmed: bool, state: Path | None, as_json: bool) -> None:
    """Restore service after the permanent loss of a quorum. This is the last resort.

    First start every node that can still be started, then run this on one of them. All nodes and drives that do not
    answer are given up permanently, and the others continue with reduced quorums until `drive replace` or `node retire`
    has replaced them. Drives that were rolled back are taken back into service. Garbage collection pauses until
    `cluster resume-gc`. This also ends a rebuild that waits for the drives of a lost node.

    Before it changes anything, the command lists the objects that cannot be decoded, and says whether acknowledged
    writes or deletions may be undone. It can be repeated after an interruption.
    """
    plan = call_node(state, api.PlanRecovery())
    if plan is None:
        steps = {} if dry_run else asdict(call_node(state, api.FinishRecovery()))
        show({"outcome": "recovered before", **steps}, _show_outcome, as_json=as_json)
        return
    result = asdict(plan)
    if as_json:
        result["undecodable"] = list(_list_undecodable(state, plan))
    else:
        _show_plan(plan, _list_undecodable(state, plan))
    if dry_run:
        show(result | {"outcome": "dry run"}, _show_outcome, as_json=as_json)
        return
    if not is_confirmed:
        _confirm()
    result |= asdict(call_node(state, api.ForceRecovery(plan.survivors)))
    show(result | {"outcome": "recovered"}, _show_outcome, as_json=as_json)


@click.command("resume-gc")
@STATE
@JSON
def resume_collection(*, state: Path | None, as_json: bool) -> None:
    """Resume garbage collection on all nodes after `cluster recover`.

    Data that no object refers to is then removed permanently. Check the store first: after a recovery that
    may have undone writes, that data may be all that is left of them.
    """
    done = asdict(call_node(state, api.ResumeGarbageCollection()))
    show(done | {"outcome": "resumed"}, _show_outcome, as_json=as_json)


def _list_undecodable(
    state: Path | None, plan: api.RecoveryPlan
) -> Iterator[api.UndecodableVersion]:
    start: str | None = ""
    while start is not None:
        page = call_node(state, api.ListUndecodableObjects(plan.survivors, start))
        yield from page.objects
        start = page.next


def _confirm() -> None:
    for line in (
        "A lost node that still runs somewhere could serve clients from a second copy of the store.",
        "Make sure that the lost nodes are stopped, and stay stopped. This step cannot be undone.",
    ):
        print_line(line, file=sys.stderr)
    try:
        if click.prompt('Type "stopped" to continue', err=True) != "stopped":
            fail("nothing was changed", exits.FAILED)
    except click.Abort:
        fail("nothing was changed; use --old-members-stopped to skip the confirmation", exits.USAGE)


def _show_plan(plan: api.RecoveryPlan, undecodable: Iterator[api.UndecodableVersion]) -> None:
    """Prints what a recovery gives up, which quorums remain, and what that means for the data."""
    _print_losses(plan)
    print_line()
    _print_quorums(plan)
    print_line()
    _print_undecodable(undecodable)
    risks = {row.may_undo for row in plan.sets}
    worst = max(risks, key=list(_VERDICTS).index)
    paragraph(_VERDICTS[worst])
    if plan.warning:
        print_warning(plan.warning)
    if not all(row.surviving for row in plan.sets):
        paragraph(
            "Some keys have lost all their drives, and cannot be listed. Requests for them, and listings of their "
            "buckets, fail until those drives are replaced."
        )


def _print_losses(plan: api.RecoveryPlan) -> None:
    for node in plan.lost_nodes:
        paragraph(f"Node {node.name} and its drives are given up permanently: {node.reason}")
    excluded = {row.node for row in plan.lost_nodes}
    for row in plan.lost_drives:
        if row.node not in excluded:
            paragraph(f"{_name_drive(row)} is given up permanently: {row.reason}")
    for row in plan.rolled_back_drives:
        paragraph(f"{_name_drive(row)} was rolled back, and is taken back as it is.")
    for row in plan.damaged_drives:
        paragraph(
            f"{_name_drive(row)} has lost the metadata of some keys, and does not count as intact."
        )


def _print_quorums(plan: api.RecoveryPlan) -> None:
    rows = [
        (
            "configuration" if row.set == "system" else "objects",
            f"{row.surviving} of {row.drives}",
            row.intact_voters,
            row.read_quorum,
            _MAY_UNDO[row.may_undo],
        )
        for row in plan.sets
    ]
    table(("data", "drives left", "intact voters", "read quorum", "may be undone"), rows)


def _print_undecodable(undecodable: Iterator[api.UndecodableVersion]) -> None:
    count = 0
    for row in undecodable:
        count += 1
        version = f" (version {row.version_id})" if row.version_id else ""
        name = f"{row.bucket}/{row.key}{version}"
        print_line(f"cannot be decoded: {name}: {row.shards} of {row.needed} shards")
    if count:
        paragraph(
            f"Objects that cannot be decoded: {count:,}. They stay listed until they are deleted or overwritten."
        )
    else:
        paragraph("Every object that the survivors know of can be decoded.")


def _name_drive(row: api.AffectedDrive) -> str:
    return f"Drive {short_id(row.drive)} of {row.node_name} ({row.path})"


def _show_outcome(done: dict[str, Any]) -> None:
    texts = {
        "dry run": "This was a dry run: nothing was changed.",
        "recovered": "The survivors have a quorum again. They may tolerate no further loss until the rest is done.",
        "recovered before": "A forced recovery has restored the quorum already: nothing more needs to be forced.",
        "resumed": "Garbage collection is running.",
    }
    paragraph(texts[done["outcome"]])
    for step in done.get("next_steps", ()):
        paragraph(step, label="next: ")
