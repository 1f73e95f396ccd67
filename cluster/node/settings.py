"""Derives the settings of a node's components from its configuration."""

from functools import partial
from random import Random

from cluster.access.leases import LeaseSettings
from cluster.drive_lifecycle.start_plan import Plan
from cluster.drives.throttle import BackgroundSwitch
from cluster.engine.index.sibling_commits import SiblingCommits
from cluster.engine.local.settings import DriveSettings
from cluster.engine.local.space.ballast import ballast_bytes
from cluster.feed.model import FeedSettings
from cluster.healing.scrubber.scan import Scrubber
from cluster.healing.settings import HealingSettings
from cluster.metadata.commit import RegisterSettings
from cluster.metadata.write_locks import ProcessLocks
from cluster.node.coordinator import CoreSettings
from cluster.objects.settings import AckPolicy, ObjectSettings
from cluster.objects.write_counts import WriteCounts
from cluster.rpc.node import PeerSettings
from cluster.state.config import BUFFERS_MIB, Config, expand_directories
from cluster.state.locations import only_directories

_MIN_SLOW_SECONDS = 30.0
_MAX_SLOW_SECONDS = 24 * 3600.0  # it must fit into the header of an RPC


def core_settings(
    config: Config, write_locks: ProcessLocks | None, *, is_restart: bool = True
) -> CoreSettings:
    """Derives the settings of the store for one process."""
    ack: AckPolicy = "node" if config.ack == "node" else "shards"
    # A hung drive fails its requests by itself, within 1.5 times its timeout. This limit is only for long queues.
    slow_seconds = min(max(2 * config.drive_timeout_seconds, _MIN_SLOW_SECONDS), _MAX_SLOW_SECONDS)
    return CoreSettings(
        is_restart=is_restart,
        write_locks=write_locks,
        registers=RegisterSettings(slow_seconds=slow_seconds),
        objects=ObjectSettings(
            ack=ack,
            stage_seconds=slow_seconds,
            buffer_budget=(config.buffer_mib or BUFFERS_MIB) << 20,
            record_cache_bytes=config.row_cache_mib << 20,
        ),
        access=LeaseSettings(outage=config.outage_seconds),
        healing=HealingSettings(
            rebuild_drive_seconds=60 * config.rebuild_drive_minutes,
            rebuild_node_seconds=60 * config.rebuild_node_minutes,
        ),
        feed=FeedSettings(
            max_queue_ratio=config.max_queue_ratio,
            max_queue_bytes=int(config.max_queue_mib * (1 << 20)),
        ),
        peers=PeerSettings(call_seconds=slow_seconds).with_timeout(config.peer_timeout_seconds),
    )


def drive_settings(
    config: Config, plan: Plan, background: BackgroundSwitch, writes: WriteCounts, rng: Random
) -> DriveSettings:
    """Returns the settings for all drives. Blocking, because it queries the file systems."""
    return DriveSettings(
        siblings=SiblingCommits(rng),
        cache_bytes=config.row_cache_mib << 20,
        read_grace_ms=int(config.read_grace_seconds * 1000),
        min_free_bytes=config.min_free_mib << 20,
        min_free_ratio=config.min_free_ratio,
        ballast_bytes=ballast_bytes(only_directories(slot.path for slot in plan.slots)),
        index_directories=expand_directories(config.index_directories),
        # Well before the drive would be rebuilt on the others, which copies all its shards.
        index_wait_seconds=60 * config.rebuild_drive_minutes / 3,
        hung_seconds=config.drive_timeout_seconds,
        scrubber=partial(Scrubber, period_seconds=config.scrub_days * 86400),
        background=background,
        on_write=writes.add,
    )
