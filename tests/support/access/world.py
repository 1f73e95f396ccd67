"""Simulates several nodes on the same drives, each with the components for access keys."""

import attrs
import trio

from cluster.access.credentials import AccessKeyLookup
from cluster.access.directory import Directory
from cluster.access.editor import notify_no_peers
from cluster.access.leases import LeaseSettings
from cluster.base.supervision import Background
from cluster.metadata.register_client import RegisterClient
from cluster.state.secrets import Vault
from tests.support.sim.run import simulate
from tests.support.sim.single_node import SingleNode

MASTER_KEY = b"k" * 32


@attrs.define
class AccessNode:
    """The access components of one node. `reads` lists the rows of its quorum reads."""

    registers: RegisterClient
    runtime: object
    vault: Vault
    credentials: AccessKeyLookup
    directory: Directory
    reads: list[bytes] = attrs.field(factory=list)
    store: object = None


def open_access(
    registers, runtime, nursery, *, notify=notify_no_peers, settings=None
) -> AccessNode:
    vault, reads = Vault(), []
    vault.open(MASTER_KEY)
    read = registers.read

    async def counted(ref, **kwargs):
        reads.append(ref.row)
        return await read(ref, **kwargs)

    registers.read = counted
    background = Background(nursery, runtime.emit)
    credentials = AccessKeyLookup(
        registers=registers, vault=vault, nursery=background, settings=settings
    )
    directory = Directory(
        registers=registers,
        runtime=runtime,
        vault=vault,
        credentials=credentials,
        notify=notify,
    )
    return AccessNode(registers, runtime, vault, credentials, directory, reads)


def over_drives(*, settings=None):
    """Runs a test in virtual time, with a world of drives and a factory for nodes on them."""

    def decorate(test):
        def run():
            async def main(rng, trace):
                async with trio.open_nursery() as nursery:
                    world = SingleNode(rng, nursery, trace)

                    def make(notify=notify_no_peers, settings=settings):
                        store = world.coordinator(nursery)
                        registers, runtime = store.context.registers, store.context.runtime
                        node = open_access(
                            registers, runtime, nursery, notify=notify, settings=settings
                        )
                        return attrs.evolve(node, store=store)

                    await test(world, make)
                    nursery.cancel_scope.cancel()

            simulate(main, seed=1, limit=100_000)

        run.__name__ = test.__name__
        return run

    return decorate


def delay_reads(node, seconds):
    """Makes each read of a register take longer, as on an overloaded cluster."""
    read = node.registers.read

    async def delayed(ref, **options):
        await trio.sleep(seconds)
        return await read(ref, **options)

    node.registers.read = delayed


async def refuse_drives(world):
    """Makes all drives but one hang, so that there is no quorum."""
    for drive in world.drives[1:]:
        drive.faults.hung = True


def restore_drives(world):
    for drive in world.drives:
        drive.faults.hung = False


TINY = LeaseSettings(lease=0.5, outage=6.0, max_known=4, max_absent=4)
