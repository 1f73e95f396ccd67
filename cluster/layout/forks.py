"""Forks, which are stores that began as a copy of another one, and the outbound work that is off in them.

`storectl cluster fork` changes no index, so the drives of a new fork still hold the layouts of its parent, in their
copies and in the register. Every node converts these in the same way when it reads them. Pure.
"""

from collections.abc import Collection

from msgspec.structs import replace

from cluster.base.ids import ClusterId
from cluster.layout.document import Layout
from cluster.layout.outbound import OUTBOUND_WORK, Outbound


def inherit_layout(layout: Layout, cluster: ClusterId, ancestors: tuple[ClusterId, ...]) -> Layout:
    """Returns a layout of one of the `ancestors` as the layout of the fork `cluster`, and any other one unchanged.

    The epoch stays. The result has neither the addresses nor the keys of the ancestor's nodes, and all outbound work is
    off in it.
    """
    if layout.cluster not in ancestors:
        return layout
    nodes = tuple(
        replace(node, address="", fingerprint=b"", authority=b"") for node in layout.nodes
    )
    return replace(
        layout,
        cluster=cluster,
        nodes=nodes,
        ancestors=ancestors,
        turned_off=tuple(OUTBOUND_WORK),
    )


def turn_on(layout: Layout, kinds: Collection[Outbound]) -> Layout:
    """Returns the next layout, in which these kinds of outbound work are on."""
    left = tuple(kind for kind in layout.turned_off if kind not in kinds)
    return replace(layout, epoch=layout.epoch + 1, turned_off=left)
