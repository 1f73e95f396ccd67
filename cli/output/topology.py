"""What people see of nodes and of the layout."""

from collections import Counter
from datetime import UTC, datetime
from typing import Any

from cli.output.table import paragraph, table

_COLOURS = {"up": "green", "maintenance": "yellow", "DOWN": "red"}


def nodes(rows: list[dict[str, Any]]) -> None:
    """`storectl node list`, and the nodes in `cluster status`."""
    has_machines = names_machines(rows)
    cells = [
        (
            row["name"],
            _node_state(row),
            row["drives"] if row["is_up"] else "-",
            "this node" if row["is_asked"] else _connections(row["connected_over"]),
            _clock(row["clock_ahead_ms"]),
            *([row["machine"] or "-"] if has_machines else []),
            row["address"] or "-",
        )
        for row in rows
    ]
    machine = ["machine"] if has_machines else []
    names = ("node", "state", "drives", "connected over", "clock", *machine, "address")
    table(names, cells, colours=_COLOURS)


def names_machines(rows: list[dict[str, Any]]) -> bool:
    """Whether an operator has named a machine. By default a machine is called by the id of its node."""
    ids = {str(row["node"]) for row in rows}
    return any(row["machine"] and row["machine"].split()[-1] not in ids for row in rows)


def accepted_clock(content: dict[str, Any]) -> None:
    """`storectl node accept-clock`."""
    paragraph(f"the node trusts its clock, which shows {_time(content['wall_ms'])} UTC")


def _connections(medium_of: dict[str, str]) -> str:
    return ", ".join(f"{medium} for {traffic}" for traffic, medium in medium_of.items()) or "-"


def _clock(ahead_ms: int | None) -> str:
    return "-" if ahead_ms is None else f"{ahead_ms / 1000:+.2f} s"


def layout_table(content: dict[str, Any]) -> None:
    """`storectl layout show`."""
    paragraph(
        f"cluster {content['cluster']}   layout epoch {content['epoch']}   code {content['code']}"
    )
    cells = [
        (row["set"], row["pool"] or "-", row["code"], _state(row), _spread(row["positions"]))
        for row in content["sets"]
    ]
    table(("set", "pool", "code", "state", "drives on nodes"), cells)
    changing = ", and changes" if content["is_system_changing"] else ""
    paragraph(f"the system set is on {_spread(content['system'])}{changing}")
    if not content["auto_grow"]:
        auto_grow(content)
    for row in content["free_drives"]:
        if row["drives"] is None:
            paragraph(f"node {row['node_name']} does not answer: its free drives are not known")
        elif row["drives"]:
            paragraph(f"free drives on node {row['node_name']}: {len(row['drives'])}")


def auto_grow(content: dict[str, Any]) -> None:
    """`storectl layout auto`."""
    if content["auto_grow"]:
        paragraph("automatic growth is on: free drives form new sets by themselves")
    else:
        paragraph(
            "automatic growth is off: free drives form new sets only by `storectl layout apply`"
        )


def removed(content: dict[str, Any]) -> None:
    """`storectl layout remove`."""
    for set_id in content["removed"]:
        paragraph(f"set {set_id} was removed, and its drives are free")
    auto_grow({"auto_grow": False})


def _state(one_set: dict[str, Any]) -> str:
    if all(row["votes"] and row["is_complete"] for row in one_set["positions"]):
        return "whole" if one_set["is_used"] else "unused"
    return "rebuilding"


def _spread(refs: list[dict[str, Any]]) -> str:
    count = Counter(ref["node_name"] for ref in refs)
    return ", ".join(
        f"{node} ({drives})" if drives > 1 else f"{node}" for node, drives in count.items()
    )


def plan(content: dict[str, Any]) -> None:
    """`storectl layout plan`."""
    if content["sets"]:
        option = "" if content["is_default_code"] else f" --erasure {content['code']}"
        by_itself = "" if option or content["waits_because"] else ", or in a moment by itself"
        paragraph(
            f"{_sets(content)} can be formed now: by `storectl layout apply{option}`{by_itself}"
        )
        if content["waits_because"]:
            paragraph(f"no set forms by itself, because {content['waits_because']}")
    else:
        paragraph("no new set can be formed now")
    _say_rest(content)


def applied(content: dict[str, Any]) -> None:
    """`storectl layout apply`."""
    if content["sets"]:
        paragraph(f"{_sets(content)} formed: the layout has epoch {content['epoch']}")
    else:
        paragraph("nothing was changed: no new set can be formed now")
    _say_rest(content)


def _sets(content: dict[str, Any]) -> str:
    drives = sum(len(row["drives"]) for row in content["drives"])
    count = content["sets"]
    return f"{count} new set{'' if count == 1 else 's'} of {drives // count} drives ({content['code']})"


def _say_rest(content: dict[str, Any]) -> None:
    if content["spare_drives"]:
        paragraph(f"free drives that have to wait: {content['spare_drives']}")
    paragraph(content["lacking"])
    for node in content["silent_nodes"]:
        paragraph(
            f"node {node} does not answer: its drives are not counted",
            mark="warning: ",
            colour="yellow",
        )


def history(rows: list[dict[str, Any]]) -> None:
    """`storectl layout history`."""
    if not rows:
        paragraph("nothing has changed since the first sets were formed")
        return
    cells = [(row["epoch"], _time(row["at_ms"]), row["change"]) for row in rows]
    table(("epoch", "at (UTC)", "change"), cells)


def _time(wall_ms: int) -> str:
    return datetime.fromtimestamp(wall_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S")


def _node_state(row: dict[str, Any]) -> str:
    if not row["is_up"]:
        return "excluded" if row["is_excluded"] else "DOWN"
    return "maintenance" if row["in_maintenance"] else "up"
