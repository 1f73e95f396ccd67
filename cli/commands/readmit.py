"""`storectl drive readmit`: verifies drives that are out of service, whether their node runs or not."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click
import msgspec

from cli import exits
from cli.asking import show
from cli.client import AdminError, change_at_node
from cli.exits import fail
from cli.options import JSON, STATE
from cli.output.drives import name
from cli.output.table import paragraph
from cluster.base.errors import ConfigError
from cluster.state.directory import NODE_FILE, StateFolder

_SHORTEST_ID = 4  # hex digits by which a drive may be named
_OUTCOMES = {
    "readmitted": "is verified and readmitted",
    "healthy": "has no mark",
    "pending": "is still being verified, or its disk does not answer yet; the node keeps trying",
    "refused": "stays out",
}


@click.command("readmit")
@click.argument("names", nargs=-1, metavar="[DRIVE]...")
@click.option("--all", "everything", is_flag=True, help="All drives of this node.")
@STATE
@JSON
def drive_readmit(
    *, names: tuple[str, ...], everything: bool, state: Path | None, as_json: bool
) -> None:
    """Verify drives that were taken out after a hang or an I/O error, and take them in again.

    DRIVE is an id or a path. The command acts on the drives of one node, needs no quorum, and works whether that node
    runs or not. It reads each drive's index from the disk itself and checks that no acknowledged commit is missing. A
    drive that has lost commits is never readmitted. Exit status 1: a drive stays out.
    """
    if bool(names) == everything:
        fail("name the drives to readmit, or give --all", exits.USAGE)
    if state is None:
        fail("name the node by --state DIR or STORECTL_STATE", exits.USAGE)
    if not (state / NODE_FILE).exists():
        fail(f"no node has been started with the state directory {state}", exits.CONFIG)
    try:
        drives = _select(state, names)
        rows = _ask_node(state, drives) if _is_running(state) else _verify_stopped(state, drives)
    except ConfigError as error:
        fail(str(error), exits.CONFIG)
    except OSError as error:
        fail(str(error), exits.FAILED)
    show(rows, _render, as_json=as_json)
    if out := sum(row["outcome"] in {"pending", "refused"} for row in rows):
        fail(f"{out} of {len(rows)} drives are still out of service", exits.FAILED)


def _select(state: Path, names: Sequence[str]) -> list[str]:
    """Returns the ids of the named drives, or of all. Ends the command unless each name fits exactly one."""
    record = StateFolder(state).read_record()
    known = {} if record is None else {drive.hex(): path for drive, path in record.drives.items()}
    selected = []
    for text in names:
        found = [
            drive
            for drive, path in known.items()
            if path == Path(text).absolute()
            or (len(text) >= _SHORTEST_ID and drive.startswith(text.lower()))
        ]
        if len({known[drive] for drive in found}) != 1:
            fail(
                f"{len(found)} drives of this node are called {text}: run the command on the drive's node",
                exits.NOT_FOUND,
            )
        selected += found
    return list(dict.fromkeys(selected or known))


def _is_running(state: Path) -> bool:
    """Whether a node uses the state directory. If none does, none can start until this process ends."""
    try:
        StateFolder(state).lock()
    except ConfigError:
        return True
    return False


def _ask_node(state: Path, drives: Sequence[str]) -> Any:
    try:
        return change_at_node(state, "/drive/readmit", drives=",".join(drives))
    except AdminError as error:
        fail(str(error), exits.FAILED)
    except (OSError, ValueError):
        fail(
            "the node is starting or stopping, and does not answer. A starting node waits for disks that hang, and "
            "verifies its drives by itself: its log shows what it waits for",
            exits.UNREACHABLE,
        )


def _verify_stopped(state: Path, drives: Sequence[str]) -> Any:
    import trio  # noqa: PLC0415 - other commands do not wait for the imports of a node

    from cluster.drives.slots.readmission import readmit_stopped  # noqa: PLC0415

    if (owner := state.stat().st_uid) != os.geteuid():
        raise ConfigError(
            f"{state} belongs to user {owner}, who could not use the files that this command writes: run it as "
            "that user"
        )
    os.umask(0o077)
    problems: list[Any] = []
    results = trio.run(readmit_stopped, StateFolder(state), drives, problems.append)
    if problems:
        raise ConfigError(f"{problems[0].path} cannot be written: {problems[0].reason}")
    return msgspec.to_builtins(results)


def _render(rows: list[dict[str, Any]]) -> None:
    for row in rows:
        reason = f": {row['reason']}" if row["reason"] else ""
        paragraph(f"{name(row)} {_OUTCOMES[row['outcome']]}{reason}")
