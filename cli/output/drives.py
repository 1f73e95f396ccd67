"""What people see of drives."""

from typing import Any

from cli.output import topology as render_topology
from cli.output.table import paragraph, short_id, table

COLOURS = {
    "active": "green", "slow": "yellow", "readonly": "yellow", "crowded": "yellow", "rebuilding": "yellow",
    "coming": "yellow", "leaving": "yellow", "hung": "red", "faulty": "red", "missing": "red", "wrong": "red",
    "exhausted": "red",
}  # fmt: skip


def drives(rows: list[dict[str, Any]]) -> None:
    """`storectl drive list`."""
    has_nodes = len({row["node"] for row in rows}) > 1
    has_machines = render_topology.names_machines(rows)
    cells = [
        (
            short_id(row["drive"]),
            *([row["node_name"]] if has_nodes else []),
            *([row["machine"].removeprefix("machine ")] if has_machines else []),
            "-" if row["set"] is None else f"{row['set']}/{row['position']}",
            row["state"],
            size(row["total_bytes"]),
            _used(row),
            "?" if row["heal_debt"] is None else row["heal_debt"],
            row["path"],
        )
        for row in rows
    ]
    names = (
        "drive", *(["node"] if has_nodes else []), *(["machine"] if has_machines else []), "set/pos", "state", "size",
        "used", "lacks", "path",
    )  # fmt: skip
    table(names, cells, colours=COLOURS)


def size(count: int | None) -> str:
    """Bytes in three digits or so."""
    if count is None:
        return "-"
    number = float(count)
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if number < 1000:
            return f"{number:.0f} {unit}" if number >= 10 or unit == "B" else f"{number:.1f} {unit}"
        number /= 1024
    return f"{number:.1f} PiB"


def _used(row: dict[str, Any]) -> str:
    if not row["total_bytes"]:
        return "-"
    return f"{100 * row['used_bytes'] / row['total_bytes']:.0f}%"


def name(row: dict[str, Any]) -> str:
    """A drive, with its path where that is known."""
    path = f" ({row['path']})" if row["path"] != "-" else ""
    return f"drive {row['drive'][:8]}{path}"


def replacements(
    planned: list[dict[str, Any]], refused: list[dict[str, Any]], *, may_lose_data: bool
) -> None:
    """What `storectl drive replace` is about to do."""
    for row in refused:
        paragraph(row["reason"], mark="not possible: ", colour="yellow")
    for one in planned:
        _replacement(one)
    if any(one["old"]["state"] in {"missing", "hung"} for one in planned):
        paragraph(
            "If an old disk is only not mounted or not plugged in, put it back instead: it is taken in again within "
            "seconds. After this command it is not."
        )
    if may_lose_data:
        paragraph("objects may be lost for good", mark="warning: ", colour="red")


def _replacement(planned: dict[str, Any]) -> None:
    old, new, folder = planned["old"], planned["new"], planned["folder"]
    reason = f": {old['reason']}" if old["reason"] else ""
    paragraph(f"{name(old)} is {old['state']}{reason}")
    what = f"The free {name(new)}" if new else f"The empty folder {folder}"
    if planned["renews_index"]:
        what = f"The folder {folder} gets a new index, keeps its shards of more than 16 KiB, and"
    where = f" of node {new['node_name']}" if new and new["node"] != old["node"] else ""
    paragraph(
        f"{what}{where} takes its place: position {old['position']} of set {old['set']}. "
        + _meanwhile(old["set"], planned["tolerates_drives"], planned["tolerates_drives_then"])
    )


def _meanwhile(set_id: int, now: int, then: int, *, new: str = "it is") -> str:
    if then < 0:  # after a forced recovery
        return f"Set {set_id} has its redundancy back when all its lost drives are replaced."
    if now < 0:
        return f"Set {set_id} serves no writes until the new drive votes, and may then lose {_count(then)}."
    return f"Until {new} filled, set {set_id} may lose {_count(now)}; then {then}."


def _count(drives_: int) -> str:
    return (
        "no other drive" if drives_ == 0 else f"{drives_} more drive{'' if drives_ == 1 else 's'}"
    )


def replaced(done: dict[str, Any]) -> None:
    """The replacement has begun."""
    paragraph(
        f"drive {done['drive'][:8]} has position {done['position']} of set {done['set']} now, and is filled from the others"
    )


def adding(rows: list[dict[str, Any]]) -> None:
    """What `storectl drive add` is about to do."""
    for row in rows:
        paragraph(
            f"{row['folder']} ({size(row['total_bytes'])}) becomes a drive of node {row['node_name']}"
        )


def added(done: dict[str, Any]) -> None:
    """`storectl drive add`."""
    for row in done["added"]:
        paragraph(f"drive {row['drive'][:8]} is {row['folder']}")
    render_topology.plan(done["plan"])


def retirement(planned: list[dict[str, Any]]) -> None:
    """What `storectl drive retire` is about to do."""
    for one in planned:
        old = one["old"]
        if one["drive"] is None:
            paragraph(f"{name(old)} has no place in a set: it is taken out of the node at once")
            continue
        if one["has_begun"]:
            paragraph(f"drive {one['drive'][:8]} is taking over from {name(old)}")
            continue
        paragraph(
            f"position {old['position']} of set {old['set']} moves from {name(old)} to the free drive "
            f"{one['drive'][:8]} of node {one['node_name']}. The old drive serves its data until the new one has all of it."
        )


def retired(done: list[dict[str, Any]]) -> None:
    """`storectl drive retire`."""
    for one in done:
        if one["is_over"]:
            paragraph(
                f"{name(one['old'])} is not used any more: it can be taken out. Its files were left as they are."
            )


def kept(rows: list[dict[str, Any]]) -> None:
    """`storectl drive retire --stop`."""
    for row in rows:
        paragraph(f"{name(row)} stays where it is: position {row['position']} of set {row['set']}")


def leaving(node: str, planned: list[dict[str, Any]]) -> None:
    """What `storectl node retire` is about to do. `planned` has an entry for each node that the name stands for."""
    places = sum(one["places"] for one in planned)
    paragraph(
        f"{places} places of node {node} move to free drives of other nodes, one after the other."
    )
    weak_sets = {weak["set_id"]: weak for one in planned for weak in one["weak_sets"]}
    for set_id, weak in weak_sets.items():
        counts = weak["tolerates"], weak["tolerates_then"]
        paragraph(_meanwhile(set_id, *counts, new="the new drives are"))
    if places and not weak_sets:
        paragraph(
            "Those of its drives that are in service serve their data until the new ones have all of it."
        )


def node_retirement(left: dict[str, Any]) -> str:
    """One line about a node that is being emptied."""
    if left["places"]:
        return f"{left['places']} places are still on node {left['name']}"
    return f"the drives that took over from node {left['name']} are being filled"
