"""Checks lookups of an access key in a cluster while an operator disables and enables it.

A change is in effect from its acknowledgement. One with an unknown outcome may be in effect until
the next acknowledged change. A lookup may be stale by the lease, or by the time for which a node
may bridge an outage.
"""

import contextlib

import attrs
import trio

from cluster.access.access_keys import AccessKeys
from cluster.access.editor import notify_no_peers
from cluster.access.leases import LeaseSettings
from cluster.base.errors import ClusterError, ExistsError, OutcomeUnknownError, UnavailableError
from cluster.topology.changes.system_set import begin_system_change
from tests.support.access.world import MASTER_KEY
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import NODES, ClusterWorld
from tests.support.sim.world import with_retries


@attrs.define
class Change:
    disabled: bool
    start: float
    end: float = float("inf")
    outcome: str = "unknown"


@attrs.frozen
class Lookup:
    node: int
    start: float
    end: float
    disabled: bool


def check_lookup(lookup: Lookup, changes: list[Change], behind: float) -> None:
    """Raises ViolationError unless the result was true in the lookup or `behind` seconds
    earlier.
    """
    low, high = lookup.start - behind, lookup.end
    possible, since = {False}, float("-inf")
    seen: set[bool] = set()
    for change in changes:
        if change.outcome == "failed":
            continue
        if since <= high and change.start >= low:
            seen |= possible
        possible = possible | {change.disabled}
        since = change.start
        if change.outcome == "ok":
            if since <= high and change.end >= low:
                seen |= possible
            possible, since = {change.disabled}, change.end
    if since <= high:
        seen |= possible
    if lookup.disabled not in seen:
        raise ViolationError(f"{lookup} matches no state from {low:.3f} on")


class AccessWorld(ClusterWorld):
    """A cluster whose nodes know access keys."""

    def __init__(self, rng, nursery, trace, *, push=True, lease=2.0, outage=0.0, mutate=None):
        self.access, self._push, self._mutate = {}, push, mutate
        self.lease_settings = LeaseSettings(lease=lease, outage=outage)
        self.changes: list[Change] = []
        self.lookups: list[Lookup] = []
        self.unavailable = self.moves = 0
        super().__init__(rng, nursery, trace)

    def start(self, node):
        # On slow links, a round that is limited to 0.1 seconds could never succeed.
        registers = self.settings.registers
        registers = attrs.evolve(registers, round_seconds=max(0.5, registers.round_seconds))
        self.settings = attrs.evolve(self.settings, access=self.lease_settings, registers=registers)
        super().start(node)
        core = self.processes[node].core
        core.vault.open(MASTER_KEY)
        if not self._push:
            core.directory.editor = attrs.evolve(core.directory.editor, notify=notify_no_peers)
            core.directory.access_keys = AccessKeys(core.directory.editor)
        if self._mutate is not None:
            self._mutate(core)
        self.access[node] = core

    async def until_dead(self, node, work):
        """Returns the result of `work`, or None if the node crashes meanwhile."""
        process, results = self.processes[node], []

        async def run():
            results.append(await work(self.access[node]))
            scope.cancel()

        async def watch():
            await process.died.wait()
            scope.cancel()

        async with trio.open_nursery() as nursery:
            scope = nursery.cancel_scope
            nursery.start_soon(run)
            nursery.start_soon(watch)
        return None if process.died.is_set() or not results else results[0]

    async def operate(self, node, key, *, disabled) -> Change:
        """Disables or enables the key through a node, and records the change."""
        change = Change(disabled, trio.current_time())
        self.changes.append(change)

        async def work(access):
            try:
                await access.directory.access_keys.set_disabled(key, disabled=disabled)
            except OutcomeUnknownError:
                return "unknown"
            except UnavailableError:
                return "failed"
            return "ok"

        # The change counts as acknowledged on return, whether or not the peers were notified.
        change.outcome = await self.until_dead(node, work) or "unknown"
        if change.outcome == "ok":
            change.end = trio.current_time()
        self.trace.log("operator", node, disabled, change.outcome)
        return change

    async def accepts(self, node, key):
        """Returns whether a node accepts the key, or None if it cannot answer."""
        start = trio.current_time()

        async def work(access):
            try:
                holder = await access.credentials.find(key)
            except UnavailableError:
                return "unavailable"
            return "in" if holder is not None else "out"

        output = await self.until_dead(node, work)
        if output in {None, "unavailable"}:
            self.unavailable += output is not None
            return None
        self.lookups.append(Lookup(node, start, trio.current_time(), output == "out"))
        return output == "in"

    async def reshape(self):
        """Keeps moving the system set, which stores the keys, until cancelled."""
        while True:
            await trio.sleep(self.rng.uniform(0.2, 3))
            process = self.processes[self.rng.choice(NODES)]
            size = self.rng.choice([3, 5])

            def move(now, size=size):
                return begin_system_change(
                    now, size, avoid=[self.rng.choice(now.all_drives()).drive]
                )

            with trio.move_on_after(3), contextlib.suppress(ClusterError):
                if not process.died.is_set():
                    layout = await process.core.agreement.propose(process.core.registers, move)
                    self.moves += 1
                    self.trace.log("the system set moves", layout.epoch)

    async def new_key(self):
        directory = self.access[NODES[0]].directory

        async def add_user():
            with contextlib.suppress(ExistsError):  # an attempt with an unknown outcome succeeded
                await directory.add_user("ann", ["readwrite"])

        with trio.fail_after(120):
            await with_retries(add_user)
            return (await with_retries(lambda: directory.access_keys.create("ann"))).access_key

    def check_lookups(self):
        behind = max(self.lease_settings.lease, self.lease_settings.outage)
        for lookup in self.lookups:
            check_lookup(lookup, self.changes, behind + 1e-6)


async def revocations(rng, trace, *, mutate=None, step_count=6):
    """Runs an operator and clients under faults, and checks that all nodes see the last change."""
    async with trio.open_nursery() as nursery:
        world = AccessWorld(
            rng, nursery, trace, push=rng.random() < 0.5, outage=rng.choice([0.0, 0.0, 6.0]), mutate=mutate
        )  # fmt: skip
        await world.settle()
        nursery.start_soon(world.collect)
        key = await world.new_key()

        async def client(node):
            while True:
                await trio.sleep(rng.choice([0.01, 0.1, 0.5]))
                if not world.processes[node].died.is_set():
                    await world.accepts(node, key)

        async def operator():
            for run_step in range(step_count):
                node = rng.choice(NODES)
                if not world.processes[node].died.is_set():
                    await world.operate(node, key, disabled=run_step % 2 == 0)
                await trio.sleep(rng.choice([0.5, 3.0, 8.0]))
            busy.cancel()

        with trio.CancelScope() as busy:
            async with trio.open_nursery() as clients:
                for node in NODES:
                    clients.start_soon(client, node)
                clients.start_soon(operator)
                if rng.random() < 0.8:
                    clients.start_soon(world.chaos)
                if rng.random() < 0.4:
                    clients.start_soon(world.reshape)
        world.end_faults()
        await world.settle()
        await trio.sleep(10)
        last = rng.random() < 0.5
        assert (await world.operate(rng.choice(NODES), key, disabled=last)).outcome == "ok"
        await trio.sleep(world.lease_settings.lease + 1e-3)
        for node in NODES:
            if await world.accepts(node, key) is last:
                raise ViolationError(f"node {node} has not seen the last change")
        world.check_lookups()
        nursery.cancel_scope.cancel()
    return world
