"""`python -m tests.sim.replay SEED WORLD`: one run of the simulator, with its trace.

Worlds: see docs/simulation.md.
"""

import sys

from tests.sim.run import simulate
from tests.sim.worlds import WORLDS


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
