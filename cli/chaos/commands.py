"""Implements `storectl chaos`, which injects faults into a temporary cluster, or into one given drive or node."""

import random
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import click

from cli import exits
from cli.chaos import faults
from cli.client import call_node, require_state
from cli.commands.options import JSON, NAMED_STATE
from cli.exits import fail, require_linux
from cli.output.console import show
from cli.target import refuse_remote
from cluster.admin.api.base import AdminError
from cluster.admin.api.faults import DriveFaultKind
from cluster.admin.api.status import GetClusterStatus
from cluster.base.presence import exists
lazy from cli.chaos import report
lazy from cli.chaos.run import ChaosRun
lazy from cli.chaos.scenarios import SCENARIOS
lazy from cli.demo.local_cluster import StartError

_OWN_STORE = click.option(
    "--i-may-lose-data",
    is_flag=True,
    help="Inject the fault even if `storectl chaos` did not create the store.",
)
_ONLY_LOCAL = "faults are injected only on the node's own machine"


@click.group(invoke_without_command=True)
@click.option(
    "--minutes",
    type=click.FloatRange(min=0),
    default=5.0,
    show_default=True,
    help="The length of the run.",
)
@click.option("--seed", type=int, help="Repeat the random choices of an earlier run.")
@click.option(
    "--fault",
    "only",
    multiple=True,
    metavar="NAME",
    help="Inject only this kind of fault. May be repeated.",
)
@click.option(
    "--keep",
    is_flag=True,
    help="Keep the store's directories. They are always kept if the run fails.",
)
@JSON
@click.pass_context
def chaos(
    context: click.Context,
    *,
    minutes: float,
    seed: int | None,
    only: tuple[str, ...],
    keep: bool,
    as_json: bool,
) -> None:
    """Inject faults into a store under load, and report client errors and any lost data.

    Without a subcommand, it starts a cluster of three nodes in temporary directories, and injects faults into it. The
    exit status is 1 if data was lost, or the store did not recover.
    """
    refuse_remote(_ONLY_LOCAL)
    if context.invoked_subcommand is not None:
        return
    require_linux()
    if unknown := [name for name in only if name not in SCENARIOS]:
        fail(f"unknown fault {unknown[0]!r}: choose from {', '.join(SCENARIOS)}", exits.USAGE)
    seed = seed if seed is not None else random.SystemRandom().randrange(1_000_000)
    root = Path(tempfile.mkdtemp(prefix="storectl-chaos-"))
    # A node treats SIGHUP as a reload, and would outlive the terminal.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    print(f"seed {seed}; the store is in {root}", file=sys.stderr)
    is_good = False
    try:
        run = ChaosRun(root, seed, lambda line: print(line, file=sys.stderr, flush=True))
        verdict = run.run(60 * minutes, only)
        is_good = verdict.is_good
        show(report.describe(verdict), lambda _: report.show_verdict(verdict), as_json=as_json)
    except StartError as error:
        fail(str(error), exits.FAILED)
    finally:
        if is_good and not keep:
            shutil.rmtree(root, ignore_errors=True)
        else:
            print(f"the store's directories and logs are in {root}", file=sys.stderr)
    sys.exit(exits.OK if is_good else exits.FAILED)


@chaos.group("drive")
def chaos_drive() -> None:
    """Inject a fault into one drive, or clear it."""


@chaos.group("node")
def chaos_node() -> None:
    """Kill or stop the node of a state directory, or cut it off from the others."""


def _find_store(state: Path | None, *, i_may_lose_data: bool) -> Path:
    """Returns the state directory. Exits unless faults may be injected into its store."""
    state = require_state(state, _ONLY_LOCAL)
    marks = (directory / faults.MARK for directory in state.absolute().parents)
    if not i_may_lose_data and not any(exists(mark) for mark in marks):
        fail(
            f"the store of {state} was not made by `storectl chaos`: add --i-may-lose-data if you want to break it",
            exits.CONFIG,
        )
    return state


class _Drive(NamedTuple):
    """A drive, with the state directory of its node."""

    state: Path
    drive_id: str
    directory: Path


def _find_drive(state: Path, name: str) -> _Drive:
    """Finds a drive by its directory or a prefix of its id. Exits unless exactly one matches."""
    drives = call_node(state, GetClusterStatus()).drives
    path = str(Path(name).absolute())
    rows = [row for row in drives if row.drive.startswith(name) or row.path == path]
    if len(rows) != 1:
        fail(
            f"{len(rows)} drives match {name}: `storectl cluster status` shows them",
            exits.NOT_FOUND,
        )
    return _Drive(state, rows[0].drive, Path(rows[0].path))


def _drive_command(name: str, help_text: str, work: Callable[[_Drive], None]) -> None:
    """Registers a `chaos drive` command. `work` is called with the selected drive."""

    @chaos_drive.command(name, help=help_text)
    @click.argument("drive")
    @_OWN_STORE
    @NAMED_STATE
    def command(*, drive: str, i_may_lose_data: bool, state: Path | None) -> None:
        directory = _find_store(state, i_may_lose_data=i_may_lose_data)
        chosen = _find_drive(directory, drive)
        try:
            work(chosen)
        except (OSError, AdminError) as error:
            fail(f"{chosen.directory}: {error}", exits.FAILED)


def _on_directory(work: Callable[[Path], None]) -> Callable[[_Drive], None]:
    return lambda drive: work(drive.directory)


def _corrupt(drive: _Drive) -> None:
    damaged = faults.corrupt_drive(drive.directory, random.Random())  # noqa: S311 - no secret
    print(f"{damaged} shard files were damaged")


def _inject(fault: DriveFaultKind) -> Callable[[_Drive], None]:
    def work(drive: _Drive) -> None:
        faults.pretend(drive.state, drive.drive_id, fault)

    return work


for _name, _help, _work in (
    (
        "kill",
        "Move the drive's directory away; `return` puts it back.",
        _on_directory(faults.kill_drive),
    ),
    ("return", "Put a killed drive's directory back.", _on_directory(faults.return_drive)),
    ("wipe", "Replace the drive's directory with an empty one.", _on_directory(faults.wipe_drive)),
    ("corrupt", "Overwrite some bytes of every shard file.", _corrupt),
    ("hang", "Make all I/O to the disk hang, until `heal`.", _inject("hang")),
    (
        "errors",
        "Make every commit to the disk fail with an I/O error, until `heal`.",
        _inject("errors"),
    ),
    ("slow", "Delay each I/O operation by 0.2 seconds, until `heal`.", _inject("slow")),
    ("fill", "Make the disk appear full, until `heal`.", _inject("full")),
    ("heal", "Clear `hang`, `errors`, `slow` and `fill`.", _inject("none")),
):
    _drive_command(_name, _help, _work)


def _node_command(name: str, help_text: str, number: signal.Signals) -> None:
    @chaos_node.command(name, help=help_text)
    @_OWN_STORE
    @NAMED_STATE
    def command(*, i_may_lose_data: bool, state: Path | None) -> None:
        directory = _find_store(state, i_may_lose_data=i_may_lose_data)
        try:
            faults.signal_node(directory, number)
        except (OSError, ValueError) as error:
            fail(f"no node is running at {directory}: {error}", exits.UNREACHABLE)


_node_command("kill", "Kill the node with SIGKILL. Start it again as usual.", signal.SIGKILL)


@chaos_node.command("kill-gateway")
@_OWN_STORE
@NAMED_STATE
def chaos_kill_gateway(*, i_may_lose_data: bool, state: Path | None) -> None:
    """Kill one gateway of the node. Its clients lose their connections, and the node starts a new one."""
    directory = _find_store(state, i_may_lose_data=i_may_lose_data)
    try:
        was_killed = faults.kill_gateway(directory, random.Random())  # noqa: S311 - no secret
    except (OSError, ValueError) as error:
        fail(f"no node is running at {directory}: {error}", exits.UNREACHABLE)
    if not was_killed:
        fail(
            "no gateway is running: a node starts them under load, and only with --workers 2 or more",
            exits.NOT_FOUND,
        )


def _network_command(name: str, help_text: str, *, is_cut_off: bool) -> None:
    @chaos_node.command(name, help=help_text)
    @_OWN_STORE
    @NAMED_STATE
    def command(*, i_may_lose_data: bool, state: Path | None) -> None:
        directory = _find_store(state, i_may_lose_data=i_may_lose_data)
        try:
            faults.cut_off(directory, is_cut_off=is_cut_off)
        except (OSError, AdminError) as error:
            fail(str(error), exits.FAILED)


_node_command("hang", "Suspend the node with SIGSTOP, until `go-on`.", signal.SIGSTOP)
_node_command("go-on", "Resume a suspended node.", signal.SIGCONT)
_network_command(
    "cut-off", "Drop all traffic between the node and the others, until `rejoin`.", is_cut_off=True
)
_network_command("rejoin", "End `cut-off`.", is_cut_off=False)
