"""`python -m tests.sim.replay SEED [WORLD]`: one run of the simulator, with its trace.

Worlds: see docs/simulation.md.
"""

import sys

from tests.access import revocation
from tests.sim import (
    away_world,
    bucket_policies,
    changing,
    clones,
    cluster,
    feed,
    gateways,
    growing,
    moving,
    recoding,
    recovering,
    replicas,
    returning,
    sharing_world,
    single_node,
    tier_world,
    version_requests,
    versions,
    wrong_clocks,
)
from tests.sim.run import simulate


def main():
    lines = []
    scenarios = {
        "": single_node.scenario,
        "cluster": cluster.scenario,
        "cluster-level-2": cluster.second_level_scenario,
        "gateways": gateways.gateway_scenario,
        "cluster-space": cluster.space_scenario,
        "wrong-clocks": wrong_clocks.scenario,
        "changing": changing.scenario,
        "feed": feed.scenario,
        "feed-changing": feed.changing_scenario,
        "moving": moving.scenario,
        "recoding": recoding.scenario,
        "feed-moving": feed.moving_scenario,
        "growing": growing.scenario,
        "self-growing": growing.self_growing_scenario,
        "recovering": recovering.scenario,
        "access": revocation.revocations,
        "policies": bucket_policies.scenario,
        "clones": clones.scenario,
        "returning": returning.scenario,
        "away": away_world.scenario,
        "sharing": sharing_world.scenario,
        "tiers": tier_world.scenario,
        "versions": versions.scenario,
        "versions-cluster": versions.cluster_scenario,
        "spill": versions.spill_scenario,
        "spill-cluster": versions.spill_cluster_scenario,
        "replicas": replicas.scenario,
        "requests": version_requests.scenario,
        "requests-cluster": version_requests.cluster_scenario,
    }
    scenario = scenarios[sys.argv[2] if len(sys.argv) > 2 else ""]

    async def watched(rng, trace):
        trace.lines = lines
        await scenario(rng, trace)

    try:
        simulate(watched, seed=int(sys.argv[1]))
    finally:
        print("\n".join(lines))


if __name__ == "__main__":
    main()
