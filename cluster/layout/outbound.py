"""The kinds of work with which a store changes other systems. They are off in a fork (cluster.layout.forks)."""

from collections.abc import Mapping
from typing import Final, Literal

type Outbound = Literal["replication", "tiers", "notifications"]

# What each kind of outbound work does when it is on.
OUTBOUND_WORK: Final[Mapping[Outbound, str]] = {
    "replication": "sends versions and delete markers to the destinations of replication",
    "tiers": "moves data to the tiers, and deletes copies there",
    "notifications": "sends events to the targets of notifications",
}
