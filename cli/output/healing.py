"""What people see of upkeep."""

from typing import Any

from cli.output.table import paragraph, short_id, table

_COLOURS = {"unknown": "yellow"}
_UNITS = ((86_400, "days"), (3600, "hours"), (60, "minutes"), (1, "seconds"))


def orders(content: dict[str, Any]) -> None:
    """`storectl heal pause`, `resume` and `speed`."""
    paused, speed = content["paused"], content["mib_per_second"]
    limit = (
        "as fast as clients allow" if speed is None else f"at most {speed:g} MiB/s on each drive"
    )
    if paused is None:
        paragraph("upkeep waits: the asked node has not read the cluster's orders yet")
    else:
        paragraph(
            f"upkeep is paused on all nodes (then: {limit})" if paused else f"upkeep runs, {limit}"
        )


def heal_table(content: dict[str, Any]) -> None:
    """`storectl heal status`."""
    orders(content)
    debt = content["heal_debt"]
    if debt == 0:
        paragraph("no shard is known to be missing or damaged")
        return
    total = "unknown, because drives do not answer" if debt is None else f"{debt}"
    paragraph(f"shards that are missing or damaged: {total}")
    cells = [
        (short_id(row["drive"]), row["node_name"], _known(row["heal_debt"]), row["path"])
        for row in content["drives"]
        if row["heal_debt"] != 0
    ]
    table(("drive", "node", "to repair", "path"), cells, colours=_COLOURS)
    if content["lost"]:
        print()
        paragraph(
            "objects that cannot be read now, because too few shards are left or can be reached. They come back with their drives; if these are lost for good, upload them again or delete them:",
            mark="warning: ", colour="yellow",
        )  # fmt: skip
        lost = [
            (f"{row['shards']} of {row['needed']}", row["bucket"], row["key"])
            for row in content["lost"]
        ]
        table(("shards", "bucket", "key"), lost)
    if not content["are_all_lost_shown"]:
        paragraph("There may be more: the search was cut short.")


def scrub_started(content: dict[str, Any]) -> None:
    """`storectl scrub start`."""
    paragraph("all drives check all their data now: `storectl scrub status` shows how far they are")
    if content["paused"]:
        orders(content)


def scrub_table(content: dict[str, Any]) -> None:
    """`storectl scrub status`."""
    if content["paused"] is not False:
        orders(content)
    paragraph(oldest_check(content))
    now_ms = content["now_ms"]
    cells = [
        (
            short_id(row["drive"]),
            row["node_name"],
            "unknown" if row["share"] is None else f"{100 * row['share']:.0f}%",
            "-" if row["end_ms"] is None else _span(row["end_ms"] - now_ms),
            "-" if row["checked_ms"] is None else _span(now_ms - row["checked_ms"]),
            _known(row["flaws"]),
            row["path"],
        )
        for row in content["drives"]
    ]
    names = ("drive", "node", "done", "ends in", "oldest", "found", "path")
    table(names, cells, colours=_COLOURS)


def oldest_check(scrub: dict[str, Any]) -> str:
    """One line about the age of the oldest check."""
    if scrub["checked_ms"] is not None:
        return (
            f"all data was checked within the last {_span(scrub['now_ms'] - scrub['checked_ms'])}"
        )
    if scrub["share"] is None:
        return "when all data was checked last is unknown"
    return f"not all data has been checked yet: the first check is at {100 * scrub['share']:.0f}%"


def _known(count: int | None) -> str:
    return "unknown" if count is None else str(count)


def _span(ms: int) -> str:
    """A duration in the largest unit that fits at least twice."""
    seconds = max(ms, 0) / 1000
    for length, unit in _UNITS:
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return "2 seconds"
