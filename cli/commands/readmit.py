"""`storectl drive readmit`: verifies drives that are out of service, whether or not their node is running."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click
from msgspec.structs import asdict
lazy import trio

from cli import exits
from cli.client import call_node
from cli.commands.options import JSON, STATE, TARGET_NODE, absolute_drive
from cli.exits import fail, require_linux
from cli.output.console import paragraph, show
from cli.output.drives import name_drive
from cluster.admin.api.drives import ReadmitDrives, ReadmittedDrive
from cluster.base.errors import ConfigError
from cluster.base.presence import exists
from cluster.state.directory import NODE_FILE, StateDirectory
from cluster.state.locations import is_url, parse_location
from cluster.state.ownership import require_own_directory
lazy from cluster.drive_lifecycle.readmission import readmit_stopped
lazy from cluster.offline.level_check import check_recorded_store_level

_SHORTEST_ID = 4  # hexadecimal digits by which a drive may be named
_NOT_ANSWERING = (
    "the node is starting or stopping, and does not answer. A starting node waits for disks that hang, and verifies "
    "its drives automatically: its log shows what it is waiting for"
)
_OUTCOMES = {
    "readmitted": "is verified and readmitted",
    "healthy": "is not marked as failed",
    "pending": "is still being verified, or its disk does not answer yet; the node keeps trying",
    "refused": "stays out of service",
}


@click.command("readmit")
@click.argument("names", nargs=-1, metavar="[DRIVE]...")
@click.option("--all", "everything", is_flag=True, help="Verify all drives of one node.")
@TARGET_NODE
@STATE
@JSON
def drive_readmit(
    *, names: tuple[str, ...], everything: bool, node: str, state: Path | None, as_json: bool
) -> None:
    """Return drives to service after a hang or an I/O error.

    Each drive's index is read from the disk itself, to check that no acknowledged commit is missing. A drive that has
    lost commits is never readmitted. The command needs no quorum. It also works while the node of --state is stopped,
    but then only for that node's drives. The exit status is 1 if a drive stays out of service.
    """
    if bool(names) == everything:
        fail("name the drives to readmit, or give --all", exits.USAGE)
    if state is not None and not exists(state / NODE_FILE):
        fail(f"no node has been started with the state directory {state}", exits.CONFIG)
    try:
        if state is None or node or _is_running(state):
            request = ReadmitDrives(tuple(map(absolute_drive, names)), node)
            holds_lock = state is not None and not node  # so the node runs, even if it is silent
            rows = call_node(state, request, if_silent=_NOT_ANSWERING if holds_lock else "")
        else:
            rows = _verify_stopped(state, _select(state, names))
    except ConfigError as error:
        fail(str(error), exits.CONFIG)
    except OSError as error:
        fail(str(error), exits.FAILED)
    show(rows, _print_outcomes, as_json=as_json)
    if out := sum(row.outcome in {"pending", "refused"} for row in rows):
        fail(f"{out} of {len(rows)} drives are still out of service", exits.FAILED)


def _is_running(state: Path) -> bool:
    """Returns whether a node uses the state directory. If none does, none can start until this process ends."""
    try:
        StateDirectory(state).lock()
    except ConfigError:
        return True
    return False


def _select(state: Path, names: Sequence[str]) -> list[str]:
    """Returns the ids of the named drives of a stopped node, or of all. Ends the command if a name is not unique."""
    record = StateDirectory(state).read_record()
    known = {} if record is None else {drive.hex(): path for drive, path in record.drives.items()}
    selected = []
    for text in names:
        matches = [
            drive
            for drive, path in known.items()
            if path == parse_location(text)
            or (len(text) >= _SHORTEST_ID and drive.startswith(text.lower()))
        ]
        if len({known[drive] for drive in matches}) != 1:
            shown = parse_location(text) if is_url(text) else text
            fail(
                f"{shown} matches {len(matches)} drives of this node. The node is stopped, so it cannot reach others",
                exits.NOT_FOUND,
            )
        selected += matches
    return list(dict.fromkeys(selected or known))


def _verify_stopped(state: Path, drives: Sequence[str]) -> list[ReadmittedDrive]:
    require_linux()
    require_own_directory(state)
    check_recorded_store_level(StateDirectory(state))
    os.umask(0o077)
    problems: list[Any] = []
    results = trio.run(readmit_stopped, StateDirectory(state), drives, problems.append)
    if problems:
        raise ConfigError(f"{problems[0].path} cannot be written: {problems[0].reason}")
    return [ReadmittedDrive(**asdict(result)) for result in results]


def _print_outcomes(rows: list[ReadmittedDrive]) -> None:
    for row in rows:
        reason = f": {row.reason}" if row.reason else ""
        paragraph(f"{name_drive(row)} {_OUTCOMES[row.outcome]}{reason}")
