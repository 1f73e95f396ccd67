"""Derives a unique display name for each node, and resolves the names that operators type.

The layout stores the name that a node was started with, by default its host name. Several nodes may have the same
stored name, so the display name adds a suffix where necessary:

    store1              the only node with that name
    store1:9101         one of several, distinguished by its peer port
    store1#2561796458   one of several with the same port, distinguished by its node id

A node also gets a suffix if another node runs on a machine of that name. The bare name then means the whole machine.
"""

import re
from collections import Counter
from collections.abc import Sequence
from typing import Protocol

from cluster.base.errors import ConfigError, NotFoundError
from cluster.base.ids import NodeId
from cluster.layout.members import NodeEntry


class _Layout(Protocol):
    """What this module reads of a Layout, whose module imports this one to name its machines."""

    @property
    def nodes(self) -> Sequence[NodeEntry]: ...


class NodeNames(dict[NodeId, str]):
    """The display name of each node. A node that has no entry is shown by its id."""

    def __missing__(self, node: NodeId) -> str:
        return str(node)


class Machines(dict[NodeId, str]):
    """The machine of each node, as named in messages. A node without a configured machine counts as its own."""

    def __missing__(self, node: NodeId) -> str:
        return f"node {node}"


def node_names(nodes: Sequence[NodeEntry]) -> NodeNames:
    """Returns the display names of these nodes. A node without a stored name is shown by its id."""
    named = [entry for entry in nodes if entry.name]
    with_name = Counter(entry.name for entry in named)
    with_port = Counter((entry.name, _split(entry.address)[1]) for entry in named)
    machines = {entry.machine for entry in nodes if entry.machine != entry.name}
    names = NodeNames()
    for entry in named:
        name = entry.name
        port = _split(entry.address)[1]
        if with_name[name] > 1 or name in machines:
            name += f":{port}" if port and with_port[name, port] == 1 else f"#{entry.node}"
        names[entry.node] = name
    return names


def machines_of(nodes: Sequence[NodeEntry]) -> Machines:
    """Returns the machine of each of these nodes."""
    names = node_names(nodes)
    return Machines(
        {
            entry.node: f"machine {entry.machine}" if entry.machine else f"node {names[entry.node]}"
            for entry in nodes
        }
    )


def name_of(layout: _Layout, node: NodeId) -> str:
    """Returns the display name of one node. This takes O(nodes); for many names, call `node_names` once."""
    return node_names(layout.nodes)[node]


def with_node_names(layout: _Layout, text: str) -> str:
    """Replaces "node ID" with "node NAME" in a message of a layer that knows only ids, such as the transport."""
    return re.sub(
        r"(?<=\bnode )[0-9]{1,10}\b", lambda match: name_of(layout, NodeId(int(match[0]))), text
    )


def find_node(layout: _Layout, text: str) -> list[NodeEntry]:
    """Returns the node with this name, id, peer address or host, or all nodes of the machine with this name.

    Raises:
        NotFoundError: Nothing matches.
        ConfigError: The text is ambiguous.
    """
    names = node_names(layout.nodes)
    matches = [
        entry
        for entry in layout.nodes
        if text in {names[entry.node], str(entry.node), entry.address}
    ]
    on_machine = [entry for entry in layout.nodes if entry.machine == text]
    if text and on_machine and not matches:
        namesakes = [
            entry for entry in layout.nodes if entry.name == text and entry.machine != text
        ]
        if namesakes:
            inside = ", ".join(names[entry.node] for entry in on_machine)
            outside = ", ".join(names[entry.node] for entry in namesakes)
            raise ConfigError(
                f"{text} is the machine of {inside}, and also the name of {outside}, whose node.machine "
                f"is not {text}: use the names of these nodes"
            )
        return on_machine
    if not matches:  # unlike those above, a stored name or a host may belong to several nodes
        matches = [
            entry for entry in layout.nodes if text in {entry.name, _split(entry.address)[0]}
        ]
    if text and len(matches) == 1:
        return matches
    if text and matches:
        listed = ", ".join(names[entry.node] for entry in matches)
        raise ConfigError(f"{text} matches several nodes ({listed}): use one of these names")
    raise NotFoundError("node", f"{text} (`storectl node list` shows the nodes)")


def _split(address: str) -> tuple[str, int]:
    """Returns the host and port of a peer address, with port 0 if it has none."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port) if port.isdecimal() else 0
