"""Measures contention among many writers of one key, through one node or through all.

Run it with `python -m tests.sim.contention`. In virtual time, a message takes 0.5 ms and a commit 3
ms, as in a rack with flash drives.
"""

from contextlib import suppress
from itertools import count

import attrs
import trio

from cluster.base.errors import ClusterError, NotFoundError
from cluster.metadata.register_client import RegisterClient
from cluster.register.keys import is_object
from tests.support.sim.cluster import NODES
from tests.support.sim.content import put_request
from tests.support.sim.mutants import replaced
from tests.support.sim.quiet import quiet_world
from tests.support.sim.run import simulate

SECONDS = 10


@attrs.define
class Contention:
    """The latencies of a run's acknowledged writes, in seconds, and its errors."""

    took: list[float] = attrs.field(factory=list)
    errors: list[str] = attrs.field(factory=list)
    reads: int = 0
    confirmations: int = 0  # the proposals of readers

    def percentile(self, share):
        """Returns the latency in seconds at the quantile `share`."""
        return sorted(self.took)[int(len(self.took) * share)]


def contend(
    writers, nodes, *, readers=0, slowness=1, commit=0.003, rates=(), seconds=SECONDS, seed=1
):
    """Lets clients write and read one key without a pause, through these nodes in turn.

    `slowness` multiplies the latency of the network and of the drives. `rates` limit the links of the first nodes.
    """
    result = Contention()

    async def main(rng, trace):
        numbers = count(1)
        times = {"delay": 0.0005 * slowness, "commit": commit * slowness, "read": 0.0001}
        async with quiet_world(rng, trace, **times) as (world, bucket):
            for node, rate in zip(NODES, rates, strict=False):
                world.network.limit(node, rate)
            end = trio.current_time() + seconds

            async def write(store):
                while (begun := trio.current_time()) < end:
                    try:
                        await store.put(bucket, b"hot", put_request((next(numbers), 100), rng))
                        result.took.append(trio.current_time() - begun)
                    except ClusterError as error:
                        result.errors.append(f"PUT: {error}")
                        await trio.sleep(0.01)

            async def read(store):
                while trio.current_time() < end:
                    try:
                        with suppress(NotFoundError):
                            await store.get(bucket, b"hot")
                        result.reads += 1
                    except ClusterError as error:
                        result.errors.append(f"GET: {error}")
                        await trio.sleep(0.01)

            async with trio.open_nursery() as clients:
                for number, work in enumerate([write] * writers + [read] * readers):
                    clients.start_soon(work, world.processes[nodes[number % len(nodes)]].store)

    def counted(usual):
        def confirm(registers, ref, *, rewrite=False):
            result.confirmations += is_object(ref.row) and not rewrite
            return usual(registers, ref, rewrite=rewrite)

        return confirm

    with replaced(RegisterClient, "confirm", counted):
        simulate(main, seed=seed)
    return result


def main():
    """Prints the figures behind ADR 10."""
    print("writers  nodes  writes/s  p50 ms  p99 ms  max ms  errors")
    for writers in (1, 3, 6, 24):
        for nodes in (NODES[:1], NODES):
            seen = contend(writers, nodes)
            p50, p99, worst = (1000 * seen.percentile(p) for p in (0.5, 0.99, 0.99999))
            print(
                f"{writers:7} {len(nodes):6} {len(seen.took) / SECONDS:9.0f} {p50:7.1f} {p99:7.1f} "
                f"{worst:7.1f} {len(seen.errors):7}"
            )


if __name__ == "__main__":
    main()
