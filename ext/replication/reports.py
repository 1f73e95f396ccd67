"""The meters and events of replication."""

import msgspec

from cluster.base.meters import CounterMeter, GaugeMeter

REPLICATED_VERSIONS = CounterMeter(
    "replication_versions_total",
    "Versions that this node has sent to a remote, or has marked as failed.",
    "remote",
    "result",
)
REPLICATED_BYTES = CounterMeter(
    "replication_bytes_total", "Bytes of object data that a remote has accepted.", "remote"
)
REPLICATION_BACKLOG = GaugeMeter(
    "replication_backlog",
    "Changes in the whole cluster that wait for a destination. Each node that sends to it reports the same value.",
    "bucket",
    "destination",
    is_summed=False,
)
REPLICATION_LAG = GaugeMeter(
    "replication_lag_seconds",
    "For how long the oldest change in the whole cluster has been waiting for a destination.",
    "bucket",
    "destination",
    is_summed=False,
)


class DestinationUnavailable(msgspec.Struct, frozen=True, kw_only=True):
    """Event: nothing can be replicated to a destination. Its changes wait."""

    bucket: str
    destination: str
    reason: str


class DestinationAvailable(msgspec.Struct, frozen=True, kw_only=True):
    """Event: a destination that was unavailable accepts requests again."""

    bucket: str
    destination: str


class KeyNotReplicated(msgspec.Struct, frozen=True, kw_only=True):
    """Event: the first attempt to replicate a key has failed. It is tried again, and other keys go ahead."""

    bucket: str
    destination: str
    key: str
    reason: str
