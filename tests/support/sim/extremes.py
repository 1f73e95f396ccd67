"""Gives extreme values to a random selection of queue sizes, timeouts, caches and other limits.

Most seeds change a few settings, and some change none.
"""

import contextlib
import math
from types import ModuleType

import attrs

from cluster.engine.index import group_commit, group_read
from cluster.engine.rows import common_prefixes, deleted_buckets
from cluster.healing.settings import HealingSettings
from cluster.layout.document import BLOCK_BYTES, CHUNK_BYTES
from cluster.metadata import scan
from cluster.metadata.commit import RegisterSettings
from cluster.node.coordinator import CoreSettings
from cluster.objects.settings import ObjectSettings
from cluster.register.age_rule import MAX_PUT_MS, OP_TTL_MS, Limits
from cluster.rpc import messages
from cluster.rpc.node import PeerSettings
from cluster.rpc.server import ServingSettings
from tests.support.drives.memory import drive as memory_drive, index

# Limits that are module constants instead of settings. They are patched during one run.
CONSTANTS: tuple[tuple[ModuleType, str, float], ...] = (
    (scan, "_PAGE_ROWS", 2),
    (index, "ROWS_PASSED", 1),
    (common_prefixes, "_PAGE_ROWS", 1),
    (common_prefixes, "ROWS_SEEN", 3),
    (messages, "MAX_BATCH", 2_000),
    (messages, "MAX_OPERATIONS", 1),
    (group_commit, "MAX_BATCH_OPERATIONS", 6),
    (group_read, "_MAX_READS", 4),
    (deleted_buckets, "ROWS_AT_A_TIME", 1),
)
# Together these simulate long ticks of the event loop, in which a commit begins before the writers
# of the previous one are notified.
LONG_TICKS = (
    (group_commit, "_EARLY_COMMIT_OPERATIONS", 1),
    (group_commit, "_SECOND_COMMIT_OPERATIONS", 1),
    (memory_drive, "_NOTICE_SECONDS", 0.005),
)


@attrs.define(kw_only=True)
class Extremes:
    """The settings of a run. `turned` names those with extreme values, for the trace."""

    core: CoreSettings
    limits: Limits
    block: int
    chunk: int
    grace_ms: int
    cache_bytes: int
    drop_replies: float  # the share of a drive's replies that are dropped
    constants: tuple[tuple[ModuleType, str, float], ...]
    turned: tuple[str, ...]

    @classmethod
    def draw(
        cls, rng, *, round_seconds, hedge_seconds, grace_ms, shares=(0.0, 0.1, 0.1, 0.3), layout_seconds=5.0,
        grow_after_seconds=math.inf, rebuild_seconds=math.inf,
    ):  # fmt: skip
        """Chooses the share of extreme settings, and then the value of each setting."""
        share = rng.choice(shares)
        turned = []

        def draw_setting(name, usual, *worse):
            if rng.random() >= share:
                return usual
            turned.append(name)
            return rng.choice(worse)

        block, chunk = draw_setting("shape", (8192, 65_536), (BLOCK_BYTES, CHUNK_BYTES), (8192, 1))
        ttl_ms = draw_setting("op_ttl", OP_TTL_MS, 2_000, 5_000)
        limits = Limits(
            op_ttl_ms=ttl_ms,
            max_put_ms=draw_setting("max_put", MAX_PUT_MS, 5_000, 20_000),
            ceiling_lease_ms=draw_setting("ceiling", 1000, 0, 50),
            promises_kept=draw_setting("promises", 65_536, 1, 3),
        )
        healing = HealingSettings(
            limits=limits,
            purge_margin_ms=1_000,
            rows=draw_setting("healing_rows", 256, 1, 3),
            at_once=draw_setting("healing_at_once", 16, 1),
            layout_change_seconds=0.5,
            grow_after_seconds=grow_after_seconds,
            rebuild_drive_seconds=rebuild_seconds,
            rebuild_node_seconds=rebuild_seconds,
            narrow_after_seconds=0.5,
            layout_seconds=layout_seconds,
            catch_up_seconds=draw_setting("catch_up", 1.0, 0.3),
            cleanup_seconds=draw_setting("forget", 2.0, 0.4),
            gone_buckets_seconds=draw_setting("bury", 3.0, 0.5),
            round_seconds=1.0,
        )
        core = CoreSettings(
            healing=healing,
            registers=RegisterSettings(
                round_seconds=(round_limit := draw_setting("round", round_seconds, 0.1)),
                slow_seconds=2 * round_limit,
                lock_seconds=round_limit,
                hedge_seconds=draw_setting("hedge", hedge_seconds, 0.0, 1.0),
                reread_seconds=draw_setting("reread", 0.02, 0.0),
                straggler_seconds=draw_setting("straggler", 1.0, 0.0),
                op_ttl_ms=ttl_ms,
                ring_kept=draw_setting("ring", 64, 1, 2, 8),
            ),
            objects=ObjectSettings(
                buffer_budget=draw_setting(
                    "budget", 96 << 20, 4 * max(16 * block, chunk + 16 * block)
                ),
                queue_chunks=draw_setting("queue", 2, 1),
                lag_seconds=draw_setting("lag", 0.2, 0.0, 2.0),
                stage_seconds=3.0,
                client_seconds=draw_setting("fast_fill", 0.25, 0.0),
                hedge_share=draw_setting("read_hedge", 0.03, 0.0, 1.0),
                hedge_min_seconds=draw_setting("read_hedge_min", 0.02, 0.0),
                ack=draw_setting("ack", "shards", "node"),
                stall_seconds=draw_setting("stall", 2.0, 0.002),
            ),
            peers=PeerSettings(
                call_seconds=5.0,
                ping_seconds=1.0,
                ping_timeout_seconds=1.0,
                suspect_seconds=3.0,  # shorter than the longest faults
                max_waiting=draw_setting("max_waiting", 4096, 12),
            ),
            server=ServingSettings(max_calls=draw_setting("max_calls", 1024, 8)),
        )
        return cls(
            core=core,
            limits=limits,
            block=block,
            chunk=chunk,
            grace_ms=draw_setting("grace", grace_ms, 0),
            cache_bytes=draw_setting("cache", 1 << 20, 0, 4_000),
            drop_replies=draw_setting("drop", 0.0, 0.02, 0.1),
            constants=tuple(
                entry for entry in CONSTANTS if draw_setting(entry[1].strip("_").lower(), 0, 1)
            ) + draw_setting("long_ticks", (), LONG_TICKS),
            turned=(),
        )._named(turned)  # fmt: skip

    def _named(self, turned):
        self.turned = tuple(turned)
        return self

    @contextlib.contextmanager
    def applied(self):
        """Patches the module constants for the duration of a run."""
        usual = [(module, name, getattr(module, name)) for module, name, _ in self.constants]
        for module, name, value in self.constants:
            setattr(module, name, value)
        try:
            yield
        finally:
            for module, name, value in usual:
                setattr(module, name, value)


class LossyDriveProxy:
    """A proxy for a drive that drops each reply with the probability `rate`."""

    def __init__(self, drive, rng, rate):
        self._drive, self._rng, self.rate = drive, rng, rate

    def __getattr__(self, name):
        return getattr(self._drive, name)

    def submit(self, request, reply):
        def maybe(message):
            if not self.rate or self._rng.random() >= self.rate:
                reply(message)

        return self._drive.submit(request, maybe)
