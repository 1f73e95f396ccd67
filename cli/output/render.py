"""Shows the answers of the node to people; scripts get the same data as JSON."""

from datetime import UTC, datetime
from typing import Any

import attrs

from cli.output import healing as render_upkeep, topology as render_topology
from cli.output.table import paragraph, short_id, table
from cluster.state.config import Config

_COLOURS = {
    "active": "green",
    "slow": "yellow",
    "readonly": "yellow",
    "crowded": "yellow",
    "rebuilding": "yellow",
    "hung": "red",
    "faulty": "red",
    "missing": "red",
    "exhausted": "red",
    "wrong": "red",
    "disabled": "red",
    "NO": "red",
    "OUT OF SPACE": "red",
}

_LARGEST_PUT = 5 << 30  # S3's limit: a set with this much room takes every PUT


def _bytes(count: int | None) -> str:
    if count is None:
        return "-"
    size = float(count)
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if size < 1024:
            return f"{size:.0f} {unit}" if unit == "B" else f"{size:.1f} {unit}"
        size /= 1024
    return f"{size:.1f} PiB"


def _used(total: int | None, free: int | None) -> str:
    return "-" if not total or free is None else f"{100 * (total - free) / total:.0f}%"


def _number(number: int | str | None) -> str:
    return "-" if number is None else str(number)


def _reads(counts: dict[str, int | None]) -> str:
    return "NO" if counts["read_drives"] == -1 else "yes"


def _writes(one_set: dict[str, Any]) -> str:
    if one_set["can_write"]:
        return "yes"
    return "OUT OF SPACE" if one_set["is_full"] else "NO"


def _describe_reads(status: dict[str, Any]) -> str:
    counts, unreadable = status["tolerates"], status["unreadable"]
    if unreadable["objects"]:
        least = "at least " if unreadable["may_be_more"] else ""
        return (
            f"NOT ALL; too few shards can be reached for {least}{_plural(unreadable['objects'], 'object')} "
            "(`storectl heal status` lists them)"
        )
    if counts["read_drives"] is None:
        answer = "not known for all objects" if unreadable["may_be_more"] else "yes"
        return f"{answer}; the fault tolerance is unknown until the missing shards are repaired"
    return _reads(counts) + _tolerance(counts["read_drives"], counts["read_nodes"])


def _describe_writes(status: dict[str, Any]) -> str:
    # An object that does not fit into its own set goes to the one with the most free space.
    counts, largest = status["tolerates"], max(row["room_for_bytes"] for row in status["sets"])
    answer = min(map(_writes, status["sets"]))  # capitals sort before "yes"
    if answer == "yes" and largest < _LARGEST_PUT:
        answer = f"limited by free space, the largest object that fits is {_bytes(largest)}"
    return answer + _tolerance(counts["write_drives"], counts["write_nodes"])


def _tolerance(drives: int, nodes: int | None) -> str:
    if drives < 0:
        return ""
    if drives == 0:
        return "; may fail after the loss of one more drive"
    or_nodes = f" or {_plural(nodes, 'node')}" if nodes else ""
    return f"; can tolerate the loss of {_plural(drives, 'more drive')}{or_nodes}"


def _describe_repairs(shards: int | None) -> str:
    if shards is None:
        return "unknown until all drives answer and have caught up"
    return f"{_plural(shards, 'shard')} to rebuild" if shards else "empty"


def _plural(count: int, what: str) -> str:
    return f"{count} {what}" + ("" if count == 1 else "s")


def _count(count: int | None) -> str:
    return "unknown" if count is None else str(count)


def show_cluster_status(status: dict[str, Any]) -> None:
    """`storectl cluster status`."""
    paragraph(
        f"cluster {status['cluster']}   layout epoch {status['epoch']}   code {status['code']}"
    )
    paragraph("ready" if status["ready"] else f"NOT READY: {status['reason']}")
    paragraph(f"reads: {_describe_reads(status)}")
    paragraph(f"writes: {_describe_writes(status)}")
    print()
    sets = [
        (
            row["set"],
            f"{row['voting']} of {row['drives']}",
            _reads(row["tolerates"]),
            _writes(row),
            "-" if row["tolerates"]["drives"] == -1 else _count(row["tolerates"]["drives"]),
        )
        for row in status["sets"]
    ]
    names = ("set", "drives up", "reads", "writes", "drive losses tolerated")
    table(names, sets, colours=_COLOURS)
    print()
    has_nodes = len(status["nodes"]) > 1
    drives = [
        (
            short_id(row["drive"]),
            *([row["node_name"]] if has_nodes else []),
            _number(row["set"]),
            _number(row["position"]),
            row["state"],
            *([] if has_nodes else [_used(row["total_bytes"], row["free_bytes"])]),
            _bytes(row["free_bytes"]),
            _count(row["heal_debt"]),
            row["path"],
        )
        for row in status["drives"]
    ]
    node, used = (["node"], []) if has_nodes else ([], ["used"])  # both do not fit 80 columns
    columns = ("drive", *node, "set", "pos", "state", *used, "free", "to repair", "path")
    table(columns, drives, colours=_COLOURS)
    print()
    if has_nodes:
        render_topology.nodes(status["nodes"])
        print()
    paragraph(f"repair queue: {_describe_repairs(status['heal_debt'])}")
    paragraph(render_upkeep.oldest_check(status["scrub"]))
    for warning in status["warnings"]:
        paragraph(warning, mark="warning: ", colour="yellow")


def show_object(found: dict[str, Any]) -> None:
    """`storectl object inspect`."""
    version = found["version"]
    paragraph(
        f"{found['bucket']['name']}/{found['key']}   {version['size']} bytes   {version['validator']}"
    )
    paragraph(
        f"home set {found['home_set']}   ballot {found['ballot']}   {'inline' if version['inline'] else 'sharded'}"
    )
    for part in found["parts"]:
        paragraph(
            f"part {part['number']}: {part['size']} bytes, data {part['data_id']}, code {part['code']}, set {part['set']}"
        )
        shards = [
            (
                shard["position"],
                short_id(shard["drive"]),
                "staged" if shard["staged_at_commit"] else "missing",
                shard["state"],
            )
            for shard in part["shards"]
        ]
        table(("pos", "drive", "at commit", "now"), shards, colours=_COLOURS)


def accounts(rows: list[dict[str, Any]]) -> None:
    """`storectl account list`."""
    cells = [
        (row["account"], _day(row["created_ms"]), row["users"], row["buckets"], *_usage(row))
        for row in rows
    ]
    table(("account", "created", "users", "buckets", "bytes", "objects"), cells)


def buckets(rows: list[dict[str, Any]]) -> None:
    """`storectl bucket list`."""
    cells = [
        (row["bucket"], row["account"], row["created_by"] or "", _day(row["created_ms"]), *_usage(row))
        for row in rows
    ]  # fmt: skip
    table(("bucket", "account", "by", "created", "bytes", "objects"), cells)


def _usage(row: dict[str, Any]) -> tuple[str, str]:
    """Shows the usage of a quota. Without a quota nothing is counted, and the cells are empty."""
    if row["quota_bytes"] is None and row["quota_objects"] is None and row["bytes"] is None:
        return "", ""
    if row["bytes"] is None:
        return "counting", "counting"
    size, most, objects = _bytes(row["bytes"]), row["quota_bytes"], row["quota_objects"]
    return (
        f"{size} of {_bytes(most)}" if most else size,
        f"{row['objects']} of {objects}" if objects else str(row["objects"]),
    )


def users(rows: list[dict[str, Any]]) -> None:
    """`storectl user list`."""
    cells = [
        (
            row["user"], row["account"], _state(row), _day(row["created_ms"]), ", ".join(row["policies"]),
            *_usage(row),
        )
        for row in rows
    ]  # fmt: skip
    head = ("user", "account", "state", "created", "policies", "bytes", "objects")
    table(head, cells, colours=_COLOURS)


def keys(rows: list[dict[str, Any]]) -> None:
    """`storectl key list`."""
    cells = [(row["access_key"], _state(row), _day(row["created_ms"]), row["user"]) for row in rows]
    table(("access key", "state", "created", "user"), cells, colours=_COLOURS)


def encryption_keys(rows: list[dict[str, Any]]) -> None:
    """`storectl encryption-key list`."""
    cells = [
        (row["encryption_key"], _state(row), _day(row["created_ms"]), str(row["secrets"] - 1))
        for row in rows
    ]
    table(("encryption key", "state", "created", "rotations"), cells, colours=_COLOURS)


def new_key(pair: dict[str, Any]) -> None:
    """`storectl key create`."""
    print(f"access key  {pair['access_key']}")
    print(f"secret key  {pair['secret_key']}")
    print("The secret is not shown again: keep it.")


def new_root_key(pair: dict[str, Any]) -> None:
    """`storectl key rotate --root`."""
    print(f"access key  {pair['access_key']}")
    print(f"secret key  {pair['secret_key']}")
    print("Both are in root-credentials.json in the state folder, too.")


def replaced_keys(done: dict[str, Any]) -> None:
    """`storectl cluster replace-key`."""
    if done["root"] is None and not done["keys"]:
        print("The sealing key opens all secrets: nothing was replaced.")
        return
    if done["root"] is not None:
        print("There is a new sealing key: back it up (storectl cluster backup FILE).")
        print("The root key pair is in root-credentials.json in the state folder.")
    for row in done["keys"]:
        print(f"user {row['user']}  access key {row['access_key']}  secret key {row['secret_key']}")
    if done["keys"]:
        print("These secrets are not shown again: give each to its user.")


def policies(rows: list[dict[str, Any]]) -> None:
    """`storectl policy list`."""
    table(("policy", ""), [(row["policy"], "built in" if row["built_in"] else "") for row in rows])


def _state(row: dict[str, Any]) -> str:
    if row.get("needs_rotation"):
        return "secret lost: key rotate"
    return "disabled" if row["disabled"] else "active"


def _day(ms: int | None) -> str:
    if ms is None:
        return "built in"
    return datetime.fromtimestamp(ms / 1000, UTC).strftime("%Y-%m-%d %H:%M")


def settings(rows: list[dict[str, Any]]) -> None:
    """`storectl config show`."""
    cells = [
        (
            row["name"],
            row["value"],
            row["meaning"]
            + ("" if str(row["value"]) == row["default"] else f" (default: {row['default']})"),
        )
        for row in rows
    ]
    table(("setting", "value", "meaning"), cells)


def values(config: Config) -> list[Any]:
    """Lists the values of all settings in the order of their fields."""
    return [getattr(config, field.name) for field in attrs.fields(Config)]
