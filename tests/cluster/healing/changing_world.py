"""One node whose layout changes."""

import contextlib
from random import Random

import trio

from cluster.base.clock import HybridClock
from cluster.base.ids import NodeId
from cluster.healing.rebalance.layout_changes import LayoutChanger
from cluster.healing.settings import HealingSettings
from cluster.layout.encoding import encode_layout
from cluster.metadata.commit import RegisterSettings
from cluster.metadata.register_client import RegisterClient
from cluster.topology.agreement import LAYOUT_DOCUMENT, LayoutAgreement
from cluster.topology.layout_drives import LayoutDrives
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.run import SimRuntime
from tests.support.topology.layouts import drive_ref, make_layout

ME = NodeId(1)


class World:
    """One node with five drives: a 2+2 set, a system set of one, and a spare."""

    def __init__(self, nursery):
        runtime = SimRuntime(Random(1))
        layout = make_layout(1, 4, 2, 2, system=1)
        refs = [*(p.ref for p in layout.partitions[0].positions), drive_ref(1, 9)]
        self.drives = {
            s.drive: MemoryDrive(s.drive, runtime, nursery, position=min(i, 3))
            for i, s in enumerate(refs)
        }
        self.agreement = LayoutAgreement(layout, lambda: [d.layout for d in self.drives.values()])
        clock = HybridClock(runtime.wall_ms, 7)
        self.layout_drives = LayoutDrives(
            ME, lambda: self.layout, lambda: self.drives, lambda _: None
        )
        self.registers = RegisterClient(
            drives_of=self.layout_drives.drives_of, layout=lambda: self.layout, clock=clock, runtime=runtime,
            settings=RegisterSettings(round_seconds=0.5),
        )  # fmt: skip
        nursery.start_soon(self.registers.run)
        self.layout_changer = self.make_changer()

    def make_changer(self, **settings):
        return LayoutChanger(
            ME,
            self.agreement,
            self.registers,
            self.layout_drives,
            ME.__eq__,
            lambda: self.drives,
            HealingSettings(round_seconds=0.5, **settings),
        )

    @property
    def layout(self):
        return self.agreement.current

    async def change(self, change):
        await self.agreement.propose(self.registers, change)

    def control(self, one):
        return self.drives[one.drive].disk.index.control()


@contextlib.asynccontextmanager
async def world():
    async with trio.open_nursery() as nursery:
        made = World(nursery)
        await made.registers.write_document(LAYOUT_DOCUMENT, encode_layout(made.layout))
        yield made
        nursery.cancel_scope.cancel()
