"""Gives each node of a layout a unique name for people, and finds the node that an operator names. Pure.

The layout stores the name that a node was started with, by default its host name. Several nodes may store the same
name, so the name that people see is derived:

    store1            the only node with that name
    store1:9101       one of several with that name, told apart by its peer port
    store1#2561796458 the same, by its id, where the ports do not differ
    store1/worker2    a further worker of the node store1
"""

from collections import Counter
from collections.abc import Sequence

from cluster.base.errors import ConfigError, NotFoundError
from cluster.base.ids import NodeId
from cluster.layout.document import Layout, NodeEntry


class NodeNames(dict[NodeId, str]):
    """The unique name of each node. A node that is not a member is called by its id."""

    def __missing__(self, node: NodeId) -> str:
        return str(node)


def node_names(nodes: Sequence[NodeEntry]) -> NodeNames:
    """The unique names of these nodes. A node that stores no name is called by its id."""
    groups = [group for group in group_workers(nodes) if group[0].name]
    with_name = Counter(first.name for first, *_ in groups)
    with_port = Counter((first.name, _split(first.address)[1]) for first, *_ in groups)
    names = NodeNames()
    for group in groups:
        name, port = group[0].name, _split(group[0].address)[1]
        if with_name[name] > 1:
            name += f":{port}" if port and with_port[name, port] == 1 else f"#{group[0].node}"
        for entry in group:
            names[entry.node] = f"{name}/worker{entry.worker}" if entry.worker else name
    return names


def name_of(layout: Layout, node: NodeId) -> str:
    """The unique name of one node. It looks at all nodes: for many names, call `node_names` once."""
    return node_names(layout.nodes)[node]


def group_workers(nodes: Sequence[NodeEntry]) -> list[list[NodeEntry]]:
    """Groups the entries that are workers of one node, and so start and stop together. Lower numbers come first."""
    groups: list[list[NodeEntry]] = []
    on_machine: dict[str, list[list[NodeEntry]]] = {}
    for entry in sorted(nodes, key=lambda entry: entry.worker):
        candidates = on_machine.setdefault(entry.machine, []) if entry.machine else []
        unfilled = [group for group in candidates if group[-1].worker < entry.worker]
        if unfilled:
            # Several nodes may name one machine. The ports of a node's workers follow each other.
            max(unfilled, key=lambda group: _likeness(group[0], entry)).append(entry)
        else:
            groups.append([entry])
            candidates.append(groups[-1])
    return groups


def find_node(layout: Layout, text: str) -> list[NodeEntry]:
    """Finds the node with this name, id, peer address or host, and returns the entries of all its workers.

    The name, id or address of a further worker stands for that worker alone. The name of a machine stands for all nodes
    on it. Raises NotFoundError if nothing matches, and ConfigError if several nodes do.
    """
    names, groups = node_names(layout.nodes), group_workers(layout.nodes)
    further = [[entry] for group in groups for entry in group[1:]]
    matches = [
        group
        for group in (*groups, *further)
        if text in {names[group[0].node], str(group[0].node), group[0].address}
    ] or [group for group in groups if text in {group[0].name, _split(group[0].address)[0]}]
    if text and len(matches) == 1:
        return matches[0]
    if text and matches:
        listed = ", ".join(names[group[0].node] for group in matches)
        raise ConfigError(f"{text} matches several nodes ({listed}): use one of these names")
    if text and (on_machine := [entry for entry in layout.nodes if entry.machine == text]):
        return on_machine
    raise NotFoundError("node", f"{text} (`storectl node list` shows the nodes)")


def _likeness(first: NodeEntry, worker: NodeEntry) -> tuple[bool, bool]:
    host, port = _split(first.address)
    follows = _split(worker.address) == (host, port + worker.worker - first.worker)
    return follows, first.name == worker.name


def _split(address: str) -> tuple[str, int]:
    """Host and port of a peer address; the port is 0 where there is none."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port) if port.isdecimal() else 0
