"""Prints the nodes and the layout."""

from collections import Counter
from collections.abc import Sequence

from cli.output.console import paragraph, print_warning, table
from cli.output.text import format_time, plural
from cluster.admin.api import layout as api
from cluster.admin.api.drives import DriveInfo
from cluster.admin.api.nodes import NodeInfo


def print_nodes(rows: list[NodeInfo]) -> None:
    """Prints the output of `node list`."""
    has_machines = names_machines(rows)
    cells = [
        (
            row.name,
            _node_state(row),
            row.drives if row.is_up else "-",
            "this node" if row.is_asked else _connections(row.connected_over),
            "-" if row.clock_ahead_ms is None else f"{row.clock_ahead_ms / 1000:+.2f} s",
            row.version,
            *([row.machine or "-"] if has_machines else []),
            row.address or "-",
        )
        for row in rows
    ]
    machine = ["machine"] if has_machines else []
    table(
        ("node", "state", "drives", "connected over", "clock", "version", *machine, "address"),
        cells,
    )


def names_machines(rows: Sequence[NodeInfo | DriveInfo]) -> bool:
    """Returns whether an operator has named any machine. By default a machine is called "node NAME"."""
    return any(row.machine and not row.machine.startswith("node ") for row in rows)


def _node_state(row: NodeInfo) -> str:
    if not row.is_up:
        return "excluded" if row.is_excluded else "DOWN"
    return "maintenance" if row.in_maintenance else "up"


def _connections(protocols: dict[str, str]) -> str:
    return ", ".join(f"{protocol} for {traffic}" for traffic, protocol in protocols.items()) or "-"


def print_layout(layout: api.LayoutInfo) -> None:
    """Prints the output of `layout show`."""
    paragraph(f"cluster {layout.cluster}   layout epoch {layout.epoch}   code {layout.code}")
    cells = [
        (row.set, row.pool or "-", row.code, _set_state(row), _count_by_node(row.positions))
        for row in layout.sets
    ]
    table(("set", "pool", "code", "state", "drives on nodes"), cells)
    changing = ", and is being changed" if layout.is_system_changing else ""
    paragraph(f"the system set is on {_count_by_node(layout.system)}{changing}")
    for row in layout.free_drives:
        if row.drives is None:
            paragraph(f"node {row.node_name} does not answer: its free drives are not known")
        elif row.drives:
            paragraph(f"free drives on node {row.node_name}: {len(row.drives)}")


def _set_state(row: api.SetInfo) -> str:
    if all(position.votes and position.is_complete for position in row.positions):
        return "complete" if row.is_used else "unused"
    return "rebuilding"


def _count_by_node(drives: Sequence[api.DriveLocation]) -> str:
    counts = Counter(drive.node_name for drive in drives)
    return ", ".join(f"{node} ({count})" if count > 1 else node for node, count in counts.items())


def print_auto_growth(_: api.AutoGrowth) -> None:
    """Prints the output of `layout auto`."""
    paragraph("automatic growth is off: only `storectl layout apply` forms new sets")


def print_removed_sets(done: api.RemovedSets) -> None:
    """Prints the output of `layout remove`."""
    for set_id in done.removed:
        paragraph(f"set {set_id} was removed, and its drives are free")


def print_growth_plan(plan: api.GrowthPlan) -> None:
    """Prints the output of `layout plan`."""
    if plan.sets:
        option = "" if plan.is_default_code else f" --erasure {plan.code}"
        paragraph(f"{_describe_sets(plan)} can be formed now: with `storectl layout apply{option}`")
    else:
        paragraph("no new set can be formed now")
    _print_remainder(plan)


def print_growth(done: api.GrowthPlan) -> None:
    """Prints the output of `layout apply`."""
    if done.sets:
        paragraph(f"{_describe_sets(done)} formed: the layout has epoch {done.epoch}")
    else:
        paragraph("nothing was changed: no new set can be formed now")
    _print_remainder(done)


def _describe_sets(plan: api.GrowthPlan) -> str:
    drives = sum(len(row.drives or ()) for row in plan.drives)
    return f"{plural(plan.sets, 'new set')} of {drives // plan.sets} drives ({plan.code})"


def _print_remainder(plan: api.GrowthPlan) -> None:
    if plan.spare_drives:
        paragraph(f"free drives that remain as spares: {plan.spare_drives}")
    paragraph(plan.lacking)
    for node in plan.silent_nodes:
        print_warning(f"node {node} does not answer: its drives are not counted")


def print_history(rows: list[api.LayoutHistoryEntry]) -> None:
    """Prints the output of `layout history`."""
    if rows:
        cells = [(row.epoch, format_time(row.at_ms), row.change) for row in rows]
        table(("epoch", "at (UTC)", "change"), cells)
    else:
        paragraph("nothing has changed since the first sets were formed")
