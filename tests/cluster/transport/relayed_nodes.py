"""Two nodes that talk through a relay."""

from contextlib import asynccontextmanager

import trio

from cluster.transport.links import PEER_TIMEOUT_SECONDS
from tests.cluster.transport.relay import open_relay
from tests.support.transport.networks import ONE, TWO, Cluster, Nodes


@asynccontextmanager
async def over_relay(*, udp=True, prefer="auto", timeout_seconds=PEER_TIMEOUT_SECONDS, **faults):
    """Two nodes, of which ONE reaches TWO only through the relay, and TWO does not dial."""
    cluster = Cluster()
    async with cluster.open(ONE, prefer=prefer, timeout_seconds=timeout_seconds) as one:
        async with cluster.open(TWO, prefer=prefer, timeout_seconds=timeout_seconds) as two:
            del cluster.addresses[ONE]
            async with open_relay(cluster.addresses[TWO], udp=udp, **faults) as relay:
                cluster.addresses[TWO] = relay.address
                async with trio.open_nursery() as nursery:
                    nodes = Nodes(one, two, nursery)
                    await nodes.serve()
                    yield nodes, relay
                    nursery.cancel_scope.cancel()
