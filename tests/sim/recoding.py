"""The cluster of tests.sim.moving, whose operator also changes the erasure code.

The code becomes wider and narrower, and the operator seldom waits for one change to end before the next. In the end,
every body must have the last code.
"""

from functools import partial

import trio

from cluster.erasure.profile import Profile
from cluster.layout.partitions import Code
from cluster.topology.changes.code import begin_code_change
from tests.sim import moving
from tests.sim.moving import MovingWorld

CODES = (
    Code(1, 0),
    Code(1, 1),
    Code(2, 1),
    Code(2, 1),
    Code(2, 2),
    Code(3, 1),
    Code(4, 2),
    Code(4, 2),
)
CHANGES = ("recode", "recode", "recode", "reverse", "add", "retire", "keep", "kill", "join")


class RecodingWorld(MovingWorld):
    profiles = (Profile(1, 0), Profile(1, 1), Profile(2, 1), Profile(4, 2), Profile(4, 2))

    def __init__(self, rng, nursery, trace, mutate=None):
        super().__init__(rng, nursery, trace, mutate)
        # A damaged shard would be the only one of a body once the code has no parity.
        self.may_harm, self.checks_space = False, True
        self._has_killed = False

    def follow(self):
        layout = super().follow()
        seen = {layout.code_change.step} if layout.code_change else set()
        for resize in filter(None, (one.resize for one in layout.partitions)):
            seen.add("wider" if resize.new > resize.old else "narrower")
        self.changes += sorted(seen - set(self.changes))
        return layout

    def width(self, layout):
        return max(layout.target_code.n, *(len(one.positions) for one in layout.partitions))

    def _survives_a_loss(self, layout):
        codes = [layout.target_code, *layout.stored_codes(layout.partitions[0])]
        return all(code.n > 2 for code in codes) and super()._survives_a_loss(layout)

    async def operate(self):
        await self.recode(self.follow())
        while True:
            await trio.sleep(self.rng.choice([0.2, 1, 3, 8]))
            await getattr(self, self.rng.choice(CHANGES))(self.follow())

    async def kill(self, layout):
        self._has_killed |= self._survives_a_loss(layout)
        await super().kill(layout)

    async def recode(self, layout):
        await self._change_code(layout, self.rng.choice(CODES), "recode")

    async def reverse(self, layout):
        if layout.code_change is not None and layout.code_change.former:
            await self._change_code(layout, layout.code_change.former[0], "reverse")

    async def _change_code(self, layout, code, name):
        """Adds the drives that the code needs. A store that has lost a drive keeps a code that survives that."""
        if self._has_killed and code.n <= 2:
            return
        for _ in range(code.n - len(self._on_active_nodes(layout))):
            self.add_drive(self.rng.choice([n.node for n in layout.nodes if n.state == "active"]))
        if await self.change(name, partial(begin_code_change, target=code)):
            self.trace.log("code", code)

    def unfinished(self):
        layout = self.follow()
        left = [f"the code is changing: {layout.code_change}"] if layout.code_change else []
        outdated = self.oracle.codes() - {(layout.k, layout.m)}
        return super().unfinished() + left + [f"a body has the code {one}" for one in outdated]


scenario = partial(moving.scenario, make_world=RecodingWorld)
