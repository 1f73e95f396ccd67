"""Prints the nodes and the layout."""

from collections import Counter
from collections.abc import Sequence

from cli.output.console import paragraph, table
from cli.output.text import format_time
from cluster.admin.api import layout as api
from cluster.admin.api.drives import DriveInfo
from cluster.admin.api.nodes import NodeInfo


def print_nodes(rows: list[NodeInfo]) -> None:
    """Prints the output of `node list`."""
    names = ["node", "state", "drives", "connected over", "clock", "version"]
    if names_machines(rows):
        names.append("machine")
    if any(row.zone for row in rows):
        names.append("zone")
    names.append("address")
    nodes = [_describe_node(row) for row in sorted(rows, key=lambda row: row.name)]
    table(names, [[cells[name] for name in names] for cells in nodes])


def _describe_node(row: NodeInfo) -> dict[str, object]:
    """Returns the cells of a node, by column."""
    return {
        "node": row.name,
        "state": _node_state(row),
        "drives": row.drives if row.is_up else "-",
        "connected over": "this node" if row.is_asked else _connections(row.connected_over),
        "clock": "-" if row.clock_ahead_ms is None else f"{row.clock_ahead_ms / 1000:+.2f} s",
        "version": row.version,
        "machine": row.machine or "-",
        "zone": row.zone or "-",
        "address": row.address or "-",
    }


def names_machines(rows: Sequence[NodeInfo | DriveInfo]) -> bool:
    """Returns whether an operator has named any machine. By default a machine is called "node NAME"."""
    return any(row.machine and not row.machine.startswith("node ") for row in rows)


def _node_state(row: NodeInfo) -> str:
    if row.is_revoked:
        return "revoked"
    if not row.is_up:
        return "excluded" if row.is_excluded else "DOWN"
    return "maintenance" if row.in_maintenance else "up"


def _connections(protocols: dict[str, str]) -> str:
    return ", ".join(f"{protocol} for {traffic}" for traffic, protocol in protocols.items()) or "-"


def print_layout(layout: api.LayoutInfo) -> None:
    """Prints the output of `layout show`."""
    paragraph(f"cluster {layout.cluster}   layout epoch {layout.epoch}   code {layout.code}")
    cells = [(row.code, _set_state(row), _count_by_node(row.positions)) for row in layout.sets]
    table(("code", "state", "drives on nodes"), cells)
    paragraph(_describe_erasure_sets(layout))
    changing = ", and is being changed" if layout.is_system_changing else ""
    paragraph(f"the cluster's configuration is on {_count_by_node(layout.system)}{changing}")
    if layout.unused_drives:
        paragraph(f"drives that hold no objects are on {_count_by_node(layout.unused_drives)}")


def _describe_erasure_sets(layout: api.LayoutInfo) -> str:
    width = sum(map(int, layout.code.split("+")))
    drives = sum(len(row.positions) for row in layout.sets)
    if drives == width:
        return "this code spreads all objects over one erasure set, which has every drive in this table"
    return f"this code spreads each object over an erasure set of {width} of these {drives} drives"


def _set_state(row: api.SetInfo) -> str:
    if not all(position.votes for position in row.positions):
        return "rebuilding"
    if row.moves:
        return f"filling drives ({row.moves:,} steps left)"
    return "complete"


def _count_by_node(drives: Sequence[api.DriveLocation]) -> str:
    counts = Counter(drive.node_name for drive in drives)
    return ", ".join(f"{node} ({count})" if count > 1 else node for node, count in counts.items())


def print_history(rows: list[api.LayoutHistoryEntry]) -> None:
    """Prints the output of `layout history`."""
    if rows:
        cells = [(row.epoch, format_time(row.at_ms), row.change) for row in rows]
        table(("epoch", "at (UTC)", "change"), cells)
    else:
        paragraph("nothing has changed since the store was formed")
