"""Replays one seed and prints its trace: `python -m tests.sim.replay SEED WORLD`.

docs/simulation.md lists the worlds.
"""

import sys

from tests.sim.worlds import WORLDS
from tests.support.sim.run import simulate


def main():
    lines = []
    scenario = WORLDS[sys.argv[2]].scenario

    async def watched(rng, trace):
        trace.lines = lines
        await scenario(rng, trace)

    try:
        simulate(watched, seed=int(sys.argv[1]))
    finally:
        print("\n".join(lines))


if __name__ == "__main__":
    main()
