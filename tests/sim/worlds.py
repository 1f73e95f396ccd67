"""All worlds of the simulator, and their shares of the seeds. docs/simulation.md gives an overview."""

from collections.abc import Callable, Sequence

import attrs

from tests.sim import (
    bucket_policies,
    clones,
    feed,
    gateways,
    moving,
    recoding,
    recovering,
    replacing,
    replicas,
    reshaping,
    returning,
    revocation,
    sectors,
    sharing_world,
    snapshot_world,
    tier_world,
    version_requests,
    versions,
    wrong_clocks,
)
from tests.support.sim import cluster, single_node


@attrs.frozen
class Sweep:
    """How much one world is run.

    Attributes:
        scenario: Runs one seed.
        minutes: The CPU time that `make sim` spends on it. It reflects how likely and how costly a bug is there.
        seconds: The approximate CPU time of a seed. It turns the minutes into a fixed number of seeds.
        quick: The seeds that `make test` runs.
    """

    scenario: Callable
    minutes: float
    seconds: float
    quick: Sequence[int] = ()

    def count_seeds(self, effort: float) -> int:
        """Returns the number of seeds for a multiple of `minutes`. With 0, two are added to the quick ones."""
        return max(len(self.quick) + 2, round(effort * self.minutes * 60 / self.seconds))


# These stores grow and shrink. The risk is highest here, because data moves and the old copy is deleted.
RESHAPED = {
    "reshaping":        Sweep(reshaping.scenario,                minutes=8.0, seconds=10),
    "moving":           Sweep(moving.scenario,                   minutes=5.0, seconds=10, quick=[0]),
    "recoding":         Sweep(recoding.scenario,                 minutes=5.0, seconds=14, quick=[2]),
    "replacing":        Sweep(replacing.scenario,                minutes=2.0, seconds=25),
    "sectors-moving":   Sweep(sectors.moving_scenario,           minutes=2.0, seconds=10),
    "feed-moving":      Sweep(feed.moving_scenario,              minutes=1.0, seconds=12),
}  # fmt: skip
# These stores begin in one of many shapes.
CURRENT = {
    # Every request depends on these.
    "cluster":          Sweep(cluster.scenario,                  minutes=4.0, seconds=2.4, quick=[1]),
    "gateways":         Sweep(gateways.gateway_scenario,         minutes=1.5, seconds=4.3, quick=[1]),
    "single-node":      Sweep(single_node.scenario,              minutes=1.0, seconds=0.4, quick=range(3)),
    # Background work decides what is garbage.
    "cluster-space":    Sweep(cluster.space_scenario,            minutes=1.0, seconds=2.7, quick=[1]),
    "wrong-clocks":     Sweep(wrong_clocks.scenario,             minutes=1.0, seconds=3),
    "sharing":          Sweep(sharing_world.scenario,            minutes=1.2, seconds=5),
    "tiers":            Sweep(tier_world.scenario,               minutes=1.0, seconds=4),
    "snapshots":        Sweep(snapshot_world.scenario,           minutes=2.0, seconds=4),
    "snapshot-model":   Sweep(snapshot_world.model_scenario,     minutes=2.0, seconds=6, quick=[0]),
    # Single features and rare faults.
    "recovering":       Sweep(recovering.scenario,               minutes=1.2, seconds=2.5),
    "sectors":          Sweep(sectors.scenario,                  minutes=1.5, seconds=3, quick=[1]),
    "returning":        Sweep(returning.scenario,                minutes=0.5, seconds=2.2),
    "clones":           Sweep(clones.scenario,                   minutes=0.5, seconds=6),
    "feed":             Sweep(feed.scenario,                     minutes=0.7, seconds=7),
    "access":           Sweep(revocation.revocations,            minutes=0.5, seconds=6),
    "policies":         Sweep(bucket_policies.scenario,          minutes=0.5, seconds=4.5),
    "replicas":         Sweep(replicas.scenario,                 minutes=0.3, seconds=0.9),
    "versions":         Sweep(versions.scenario,                 minutes=0.2, seconds=0.4, quick=[0]),
    "spill":            Sweep(versions.spill_scenario,           minutes=0.2, seconds=0.5, quick=[0]),
    "requests":         Sweep(version_requests.scenario,         minutes=0.3, seconds=0.8),
    "versions-cluster": Sweep(versions.cluster_scenario,         minutes=0.3, seconds=3.2),
    "spill-cluster":    Sweep(versions.spill_cluster_scenario,   minutes=0.4, seconds=4),
    "requests-cluster": Sweep(version_requests.cluster_scenario, minutes=0.5, seconds=9),
}  # fmt: skip
WORLDS = RESHAPED | CURRENT
