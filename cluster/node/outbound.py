"""Decides whether a process may change other systems: replicate, notify, or write and delete on tiers."""

from collections.abc import Callable

from cluster.base.errors import ConfigError
from cluster.layout.document import Layout
from cluster.layout.outbound import OUTBOUND_WORK, Outbound


class OutboundWork:
    """Outbound work is off in a fork, and in a node that may be a copy (ADR 66), until it is promoted."""

    def __init__(self, layout: Callable[[], Layout]) -> None:
        self._layout = layout
        self.sign_of_copy = ""  # why this node may be a copy; see cluster.node.copies.suspicion

    def is_off(self, kind: Outbound) -> bool:
        """Returns whether a kind of work must not be done."""
        return bool(self.sign_of_copy) or kind in self._layout().turned_off

    def explain(self, kind: Outbound) -> str:
        """Returns why a kind of work is not done, or an empty string if it is on."""
        layout = self._layout()
        if kind not in layout.turned_off:
            return self.describe_suspicion()
        return (
            f"this store is a fork of cluster {layout.ancestors[-1].hex()[:8]}, so it no longer {OUTBOUND_WORK[kind]}. "
            f"If it has taken the place of that cluster, run `storectl cluster promote {kind}`"
        )

    def require(self, kind: Outbound) -> None:
        """Raises ConfigError if a kind of work is off."""
        if reason := self.explain(kind):
            raise ConfigError(reason)

    def describe_suspicion(self) -> str:
        """Returns why this node may be a copy and what to do, or an empty string if nothing suggests that."""
        if not self.sign_of_copy:
            return ""
        return (
            "replication, notifications and changes on tiers are off, because this store may be a copy: "
            f"{self.sign_of_copy}. If it was only moved, or its original is gone for good, run "
            "`storectl cluster promote --all`. Otherwise stop it, and run `storectl cluster fork`"
        )
